"""Run files in the blob store, on virtual time: copies, repair, quota and garbage collection."""

import asyncio
import re

import msgspec
import pytest

from nomadpy.agent.images import blobs
from nomadpy.feature_state.run_blobs import RunBlobsDelete
from nomadpy.models.calls import Write
from nomadpy.models.calls.runs import END_OF_FILE, DownloadRequest, RunSubmit, UploadRequest
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import AllocResult, RunFile
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE
from nomadpy.rpc.methods import run_files, runs
from nomadpy.runtime.errors import ConflictError, NomadError, NotFoundError
from nomadpy.server.storage.blob_store import VERIFY_S
from nomadpy.state.schema import RUN_BLOBS, RUNS
from nomadpy.state.tables import run_files as run_file_tables
from nomadpy.state.tables import run_limits
from tests.server.storage.images.test_images import FakeImage, blob_of, cluster_of
from tests.support.server.run_world import exit_with, work
from tests.support.server.server_world import body

DATA = b"data" * 200_000
COLLECTED_S = 400


def file_of(data):
    return RunFile(name="file", size=len(data), digest=blob_of(data).digest)


def holders(cluster, data):
    return {node for node in cluster.nodes if data in cluster.files(node)}


async def upload(cluster, data, job_id="work"):
    async with cluster.open(run_files.UPLOAD, UploadRequest(job_id=job_id)) as stream:
        await stream.send(data)
        await stream.send(END_OF_FILE)
        await stream.finish()
        while await stream.receive() is not None:
            pass
    return file_of(data)


async def start(cluster, *inputs, count=1, job_id="work"):
    await cluster.world.register(work(job_id, count=count))
    files = tuple([await upload(cluster, data, job_id) for data in inputs])
    run = body(
        await cluster.call(
            runs.SUBMIT, RunSubmit(job_id=job_id, request=RunRequest(), inputs=files)
        )
    )
    allocs = await cluster.world.until(
        lambda: cluster.world.state.allocs_by_job("default", run["RunJobID"])
    )
    return run["ID"], *allocs


async def store(cluster, alloc, data, *, is_stdout=False, node_id=None):
    node = cluster.run_files[node_id or alloc.node_id]
    async with node.images.staging("default") as staging:
        await staging.write(data)
        staging.end_file()
        stored = await staging.publish()
    await node.replicate("default", alloc.id, stored, is_stdout=is_stdout)


async def finish(cluster, alloc, data):
    await store(cluster, alloc, data)
    await exit_with(
        cluster.nodes[alloc.node_id], alloc, result=AllocResult(outputs=(file_of(data),))
    )


async def download(cluster, run_id):
    async with cluster.open(
        run_files.DOWNLOAD, DownloadRequest(run_id=run_id, name="file")
    ) as stream:
        await stream.receive()
        data = b""
        while chunk := await stream.receive():
            data += chunk
    return data


async def test_files_are_on_two_nodes_when_acknowledged_and_a_lost_copy_is_replaced(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        run_id, alloc = await start(cluster, b"input")
        assert len(holders(cluster, b"input")) == 2
        await finish(cluster, alloc, DATA)
        first, second = sorted(holders(cluster, DATA))
        await cluster.links[first].aclose()
        assert await download(cluster, run_id) == DATA
        await cluster.lose(first)
        await asyncio.sleep(30)
        await cluster.lose(second)
        assert await download(cluster, run_id) == DATA


async def test_storing_waits_for_a_silent_second_node_until_it_is_down(tmp_path):
    async with cluster_of(tmp_path, nodes=2) as cluster:
        _, alloc = await start(cluster)
        [other] = cluster.nodes.keys() - {alloc.node_id}
        await cluster.links[other].aclose()
        with pytest.raises(ConflictError, match="could not keep a copy"):
            await store(cluster, alloc, DATA)
        storing = asyncio.create_task(store(cluster, alloc, DATA))
        await asyncio.sleep(10)
        assert not storing.done()
        await cluster.lose(other)
        await storing


async def test_a_damaged_copy_is_never_delivered_and_is_replaced(tmp_path):
    async with cluster_of(tmp_path, nodes=2) as cluster:
        run_id, alloc = await start(cluster)
        await finish(cluster, alloc, DATA)
        cluster.stores[min(cluster.nodes)].blobs.path("default", blob_of(DATA).digest).write_bytes(
            b"x" + DATA[1:]
        )
        with pytest.raises(NomadError, match="damaged"):
            await download(cluster, run_id)
        assert await download(cluster, run_id) == DATA
        await asyncio.sleep(VERIFY_S + 30)
        assert len(holders(cluster, DATA)) == 2


async def test_files_stay_exactly_as_long_as_a_run_needs_them(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        run_id, first, second = await start(cluster, b"input", count=2)
        _, failing = await start(cluster, b"for a retry")
        await exit_with(cluster.nodes[failing.node_id], failing, 1)
        await upload(cluster, b"abandoned")
        await finish(cluster, first, b"first")
        await store(cluster, second, b"not reported yet")
        await asyncio.sleep(COLLECTED_S)
        assert cluster.files() == {b"input", b"for a retry", b"first", b"not reported yet"}
        await finish(cluster, second, b"second")
        await asyncio.sleep(COLLECTED_S)
        assert cluster.files() == {b"for a retry", b"first", b"second"}
        await cluster.call(runs.DELETE, Write(id=run_id))
        await asyncio.sleep(COLLECTED_S)
        assert cluster.files() == {b"for a retry"}


async def test_a_blob_that_is_uploaded_again_survives_a_deletion_that_was_decided_before(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        world = cluster.world
        await world.register(work("work"))
        again, unused = [await upload(cluster, data) for data in (b"again", b"unused")]
        keys = [("default", file.digest) for file in (again, unused)]
        unused_index = world.state.rows(RUN_BLOBS).get(keys[1]).store_index
        await upload(cluster, b"again")
        await world.leader.server.core.propose(RunBlobsDelete(keys=keys, unused_index=unused_index))
        assert [world.state.rows(RUN_BLOBS).get(key) is not None for key in keys] == [True, False]


async def test_run_files_leave_room_for_images_and_stdout_leaves_room_for_outputs(
    tmp_path, monkeypatch
):
    async with cluster_of(tmp_path, nodes=1, image_limit_mb=1, run_files_limit_mb=1) as cluster:
        _, alloc = await start(cluster)
        with pytest.raises(ConflictError, match="for storing stdout"):
            await store(cluster, alloc, DATA, is_stdout=True)
        await store(cluster, alloc, DATA)
        await upload(cluster, DATA)
        with pytest.raises(ConflictError, match="run_files_limit_mb"):
            await upload(cluster, DATA.upper())
        monkeypatch.setattr(blobs, "STAGED_SPARE_BYTES", (1 << 60, 1 << 60))
        with pytest.raises(NomadError, match="free disk space"):
            await upload(cluster, b"small")
        await cluster.push(FakeImage(DATA[::-1]))


async def fill(cluster, kind, size):
    """Store new files for the job "work", each for a run of its own, and return how many were accepted."""
    for number in range(100):
        data = bytes([number]) * size
        try:
            if kind == "input":
                await start(cluster, data)
            else:
                _, alloc = await start(cluster)
                await store(cluster, alloc, data, is_stdout=kind == "stdout")
        except ConflictError as error:
            assert re.search('job "work" .* its share', error.message)  # noqa: PT017
            return number
    pytest.fail("every file was accepted")


# A run whose input takes the last of the room is rejected, because it could store no output.
@pytest.mark.parametrize(("kind", "accepted"), [("input", 15), ("output", 16), ("stdout", 8)])
@pytest.mark.parametrize("scarce", ["bytes", "files"])
async def test_one_job_can_use_most_of_the_quota_but_leaves_room_for_another(
    tmp_path, monkeypatch, kind, accepted, scarce
):
    size = 1
    if scarce == "files":
        monkeypatch.setattr(run_file_tables, "MAX_BLOBS", 20)
    else:
        size = (1 << 20) // 20
    async with cluster_of(tmp_path, nodes=1, run_files_limit_mb=1) as cluster:
        assert await fill(cluster, kind, size) == accepted
        _, alloc = await start(cluster, b"input", job_id="other")
        await store(cluster, alloc, b"stdout", is_stdout=True)


async def test_a_job_gets_its_share_back_when_its_files_are_deleted(tmp_path):
    async with cluster_of(tmp_path, nodes=1, run_files_limit_mb=1) as cluster:
        run_id, alloc = await start(cluster)
        await finish(cluster, alloc, DATA)
        with pytest.raises(ConflictError, match="its share"):
            await upload(cluster, DATA[:100_000])
        await cluster.call(runs.DELETE, Write(id=run_id))
        await asyncio.sleep(COLLECTED_S)
        assert not cluster.world.state.rows(RUN_BLOBS).total("default")
        await upload(cluster, DATA.upper())


async def test_a_node_stores_outputs_only_for_its_own_live_allocations(tmp_path):
    async with cluster_of(tmp_path, nodes=2) as cluster:
        _, alloc = await start(cluster)
        [other] = cluster.nodes.keys() - {alloc.node_id}
        with pytest.raises(NotFoundError):
            await store(cluster, alloc, DATA, node_id=other)
        await finish(cluster, alloc, DATA)
        with pytest.raises(NotFoundError):
            await store(cluster, alloc, b"late")


async def test_the_result_from_an_older_client_says_that_stdout_is_missing(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        [node] = cluster.nodes.values()
        node.node = msgspec.structs.replace(
            node.node, attributes=node.node.attributes | {FEATURES_ATTRIBUTE: ""}
        )
        await node.register()
        run_id, alloc = await start(cluster)
        await exit_with(node, alloc)
        run = await cluster.world.get(runs.GET, run_id)
        assert "stores no results" in run["Instances"][0]["Tasks"][0]["StdoutProblem"]


async def test_the_files_of_an_archived_result_stay_until_it_is_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 0)
    async with cluster_of(tmp_path) as cluster:
        run_id, alloc = await start(cluster, b"input")
        await finish(cluster, alloc, DATA)
        await asyncio.sleep(COLLECTED_S)
        assert not len(cluster.world.state.rows(RUNS))
        assert await download(cluster, run_id) == DATA
        assert not holders(cluster, b"input")
        await cluster.call(runs.DELETE, Write(id=run_id))
        await asyncio.sleep(COLLECTED_S)
        assert not holders(cluster, DATA)
