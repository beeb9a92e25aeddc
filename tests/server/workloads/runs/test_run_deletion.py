"""Results are found by a prefix and by their state, and deleted by age. A job that cannot store one rejects its run."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.run_blobs import RunBlobsDelete, RunBlobsStore
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import AllocResult, RunFile
from nomadpy.rpc.methods import runs
from nomadpy.runtime.errors import NomadError, NotFoundError
from nomadpy.server.workloads.runs import deletion
from nomadpy.simulator.real_agents.scripted_workers import ScriptedExchange
from nomadpy.state.tables import run_files, run_limits
from tests.support.server.run_world import canceled, finish, retry, submit, work
from tests.support.server.server_world import running
from tests.support.server.worker_world import worker_pool


async def listed(world, state=""):
    return [run["ID"] for run in await world.get(runs.LIST, "work", flags={"state": state})]


@pytest.mark.parametrize("is_archived", [False, True])
async def test_results_are_deleted_by_age_and_state(monkeypatch, is_archived):
    monkeypatch.setattr(deletion, "_PAGE", 2)
    if is_archived:
        monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 0)
    async with running() as world:
        await world.register(work())
        old = [(await canceled(world))["ID"] for _ in range(5)]
        node = await world.node()
        failed = await finish(node, await submit(world), 1)
        unfinished = await submit(world)
        await asyncio.sleep(100)
        recent = await finish(node, await submit(world), 1)
        assert await listed(world, "canceled") == old[::-1]
        assert await listed(world, "failed") == [recent["ID"], failed["ID"]]
        assert await listed(world, "running") == [unfinished["ID"]]
        for flags, count in (({"state": "failed"}, 1), ({}, 5)):
            reply = await world.write(runs.DELETE_ALL, "work", flags={"older_than": "1m"} | flags)
            assert reply == {"Deleted": count, "HasMore": False}
        assert await listed(world) == [recent["ID"], unfinished["ID"]]
        with pytest.raises(NomadError, match="older_than must be"):
            await world.write(runs.DELETE_ALL, "work")


async def test_deleting_canceled_runs_keeps_those_that_a_map_has_resumed():
    async with running() as world:
        await world.register(work())
        await canceled(world)
        resumed = await canceled(world, key="item-1")
        await retry(world, resumed, key=f"resume-{resumed['ID']}")
        await world.write(runs.DELETE_ALL, "work", flags={"older_than": "0s", "state": "canceled"})
        assert await listed(world, "canceled") == [resumed["ID"]]


async def test_a_run_is_found_by_the_start_of_its_id():
    async with running() as world:
        await world.register(work())
        run = await submit(world)
        assert (await world.get(runs.GET, run["ID"][:8]))["ID"] == run["ID"]
        with pytest.raises(NotFoundError, match="at least 8 characters"):
            await world.get(runs.GET, run["ID"][:7])


async def test_a_run_is_rejected_before_it_executes_if_its_files_would_not_fit(monkeypatch):
    monkeypatch.setattr(run_files, "MAX_BLOBS", 10)
    async with running() as world:
        node = await world.node()
        await world.register(work())
        propose = world.leader.server.core.propose

        async def finish_with_file(run):
            blob = Blob(digest=f"sha256:{run['ID']}", size=1)
            await propose(
                RunBlobsStore(
                    namespace="default",
                    blobs=[blob],
                    nodes=[node.id],
                    limit_bytes=1 << 30,
                    owner="work",
                )
            )
            outputs = (RunFile(name="a", size=1, digest=blob.digest),)
            await finish(node, run, result=AllocResult(outputs=outputs))
            return "default", blob.digest

        key = await finish_with_file(await submit(world))
        # A job's share is 80% of the limit.
        accepted = [await submit(world) for _ in range(7)]
        with pytest.raises(NomadError, match="when its other runs have finished") as temporary:
            await submit(world)
        for run in accepted:
            await finish_with_file(run)
        with pytest.raises(NomadError, match="runs delete -older-than") as lasting:
            await submit(world)
        assert (temporary.value.status, lasting.value.status) == (429, 413)
        await propose(RunBlobsDelete(keys=[key], unused_index=world.state.index))
        await finish_with_file(await submit(world))


async def test_queued_warm_runs_are_not_executed_once_their_files_would_not_fit(monkeypatch):
    monkeypatch.setattr(run_files, "MAX_BLOBS", 10)
    async with worker_pool(hosts=1) as pool:

        async def store(_exchange, outcome):
            blob = Blob(digest=f"sha256:{outcome.run_id}", size=1)
            nodes = [pool.hosts[0].node_id]
            command = RunBlobsStore(
                namespace="default", blobs=[blob], nodes=nodes, limit_bytes=1 << 30, owner="work"
            )
            await pool.world.leader.server.core.propose(command)
            return replace(outcome, outputs=(RunFile(name="a", size=1, digest=blob.digest),))

        monkeypatch.setattr(ScriptedExchange, "store", store)
        await pool.deploy(Min=1, Concurrency=3)
        run_ids = [await pool.start(2) for _ in range(20)]
        results = [await pool.result(run_id) for run_id in run_ids]
        assert [run.state for run in results] == ["succeeded"] * 8 + ["failed"] * 12
        assert len(pool.hosts[0].executions) == 8
        assert "it was not executed" in results[-1].reason
