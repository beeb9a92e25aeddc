"""Copies of registry images on virtual time: real servers and blob stores, and a stand-in for Docker and its registry."""

import asyncio
import contextlib
import io
import json
import random
import tarfile

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.images import blobs
from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.images.releases import ReleaseImages
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import TaskState
from nomadpy.models.calls.images import ImageResolveRequest
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.image_pins import MAX_LOOKUPS, PIN_KEY, ImagePin, TagQuery, TagResult
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.nodes.node import PRESSURE_ATTRIBUTE, DriverInfo
from nomadpy.models.stacks.history import kept_images
from nomadpy.rpc.methods import images
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.server.storage.images import copier, decide
from nomadpy.stacks.record import Record
from tests.server.storage.images.test_images import FakeImage, blob_of, cluster_of
from tests.support.server.server_world import body, job

MIB = 1 << 20


def pin(image, **fields):
    return ImagePin(tag="db:1", digest=blob_of(b"index" + image.config).digest, **fields)


class Docker:
    """Shared by all nodes."""

    def __init__(self):
        self.registry, self.unreachable_from = {}, set()

    def release_engine(self):
        return self

    def keep_images(self, needed):
        pass

    async def resolve(self, request, preparing):
        if request.node_id in self.unreachable_from:
            raise DriverError("connection refused")
        return TagResult(pins=[pin(FakeImage())])

    @contextlib.asynccontextmanager
    async def fetched(self, namespace, reference, preparing):
        if reference not in self.registry:
            raise DriverError("manifest unknown")
        await asyncio.sleep(5)
        yield reference, 1

    async def save(self, reference, file, limit_bytes):
        config, *layers = files = self.registry[reference].data
        manifest = json.dumps([{"Config": config, "Layers": layers}]).encode()
        with tarfile.open(fileobj=file, mode="w") as archive:
            for name, data in {**files, "manifest.json": manifest}.items():
                member = tarfile.TarInfo(name)
                member.size = len(data)
                archive.addfile(member, io.BytesIO(data))


@pytest.fixture
def docker(monkeypatch):
    engine, serve = Docker(), NodeImages.serve

    def serve_both(store, registry):
        serve(store, registry)
        ReleaseImages(store, engine).serve(registry)

    monkeypatch.setattr(NodeImages, "serve", serve_both)
    monkeypatch.setattr(decide, "UNUSED_NS", 30 * 10**9)
    monkeypatch.setattr(blobs, "SPARE_BYTES", (0, 0))
    return engine


async def set_attributes(node, attributes):
    drivers = {"docker": DriverInfo(detected=True, healthy=True)}
    await node.register(drivers=drivers, attributes=node.node.attributes | attributes)


@contextlib.asynccontextmanager
async def docker_cluster(root, **settings):
    async with cluster_of(root, **settings) as cluster:
        for node in cluster.nodes.values():
            await set_attributes(node, {"driver.docker": "1", "cpu.arch": "amd64"})
        yield cluster


async def deploy(cluster, docker, image, *, starts=True, namespace="default", count=1, **fields):
    docker.registry[pin(image).reference] = image
    spec = job(config={"image": "db:1"}, count=count, Meta={STACK_KEY: "shop"})
    spec["TaskGroups"][0]["Tasks"][0] |= {
        "Driver": "docker",
        "Meta": {PIN_KEY: pin(image, **fields).encode()},
    }
    await cluster.world.register(spec, namespace=namespace)
    await cluster.world.settled()
    allocs = [
        a for a in cluster.world.state.allocs_by_job(namespace, "web") if a.desired_status == "run"
    ]
    for alloc in allocs if starts else ():
        started = TaskState(state="running", started_at="2026-01-01T00:00:00Z")
        await cluster.nodes[alloc.node_id].report(alloc, tasks={"task": started})
    return allocs[0] if allocs else None


def holders(cluster, image):
    state = cluster.world.state
    rows = (
        row for row in decide.in_namespace(state, "default") if row.origin == pin(image).reference
    )
    return [node for row in rows for node in decide.ready_nodes(state, row)]


async def copied(cluster, image, count=2):
    await cluster.world.until(lambda: len(holders(cluster, image)) == count, "copies", seconds=300)
    return holders(cluster, image)


async def status(cluster, namespace="default"):
    request = calls.Read(id="shop", options=QueryOptions(namespace=namespace))
    return [
        (row["Copy"], row["CopyProblem"])
        for row in body(await cluster.call(images.OF_STACK, request))
    ]


def backup_statuses(cluster):
    items = cluster.world.leader.server.backups.inventory().items
    return [(item.name, item.status) for item in items if item.kind == "registry-image"]


@pytest.mark.parametrize("seed", range(3))
async def test_a_copy_survives_the_loss_of_the_leader_the_registry_and_a_node(
    tmp_path, docker, seed
):
    async with docker_cluster(tmp_path, servers=3) as cluster:
        image, rng = FakeImage(b"base", b"one"), random.Random(seed)
        await deploy(cluster, docker, image)
        await asyncio.sleep(rng.uniform(0, 10))
        await cluster.world.leading.crash(power=True)
        await cluster.world.has_leader()
        lost = rng.choice(await copied(cluster, image))
        docker.registry.clear()
        await cluster.lose(lost)
        for node in await copied(cluster, image):
            assert cluster.files(node) == set(image.data.values())
        assert (await status(cluster), backup_statuses(cluster)) == ([("stored", "")], [])


async def test_a_copy_belongs_to_its_namespace_and_its_platform(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=1) as cluster:
        image = FakeImage(b"private")
        alloc = await deploy(cluster, docker, image)
        await copied(cluster, image, 1)
        assert len((await cluster.load(alloc, pin(image).reference)).getnames()) == 3
        await cluster.namespace("other")
        assert await status(cluster, "other") == []
        foreign = await deploy(cluster, docker, image, namespace="other", starts=False)
        with pytest.raises(NotFoundError):
            await cluster.load(foreign, pin(image).reference)
        await set_attributes(cluster.nodes[alloc.node_id], {"cpu.arch": "arm64"})
        with pytest.raises(NotFoundError):
            await cluster.load(alloc, pin(image).reference)


async def test_an_upload_evicts_a_copy_and_a_copy_never_evicts_an_upload(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=1, image_limit_mb=1) as cluster:
        image, upload = FakeImage(b"r" * (MIB // 2)), FakeImage(b"u" * (MIB // 2))
        alloc = await deploy(cluster, docker, image)
        await copied(cluster, image, 1)
        assert await cluster.stores[alloc.node_id].needed() == []
        with pytest.raises(InvalidRequestError, match="limit"):
            await cluster.push(FakeImage(b"u" * MIB))
        assert holders(cluster, image)

        await cluster.push(upload)
        await asyncio.sleep(28)
        assert cluster.row(upload)
        [(state, problem)] = await status(cluster)
        assert state == "failed"
        assert "server.image_limit_mb" in problem
        assert backup_statuses(cluster) == [("db:1", "unprotected")]
        assert await cluster.stores[alloc.node_id].needed() == [("default", pin(image).reference)]


async def test_a_copy_is_not_written_to_a_nearly_full_disk(tmp_path, docker, monkeypatch):
    monkeypatch.setattr(blobs, "SPARE_BYTES", (1 << 60, 1 << 60))
    async with docker_cluster(tmp_path, nodes=1) as cluster:
        await deploy(cluster, docker, image := FakeImage(b"one"))
        await asyncio.sleep(10)
        assert "free disk space" in (await status(cluster))[0][1]
        assert not cluster.files()
        monkeypatch.setattr(blobs, "SPARE_BYTES", (0, 0))
        await copied(cluster, image, 1)


async def test_a_copy_leaves_a_disk_that_fills_up(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=2) as cluster:
        await deploy(cluster, docker, image := FakeImage(b"one"))
        full, other = await copied(cluster, image)
        await set_attributes(cluster.nodes[full], {PRESSURE_ATTRIBUTE: "disk"})
        assert await copied(cluster, image, 1) == [other]
        await set_attributes(cluster.nodes[other], {PRESSURE_ATTRIBUTE: "disk"})
        await copied(cluster, image, 0)
        await asyncio.sleep(20)
        assert not holders(cluster, image)


async def test_opting_out_deletes_the_copy_and_replaces_no_allocation(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=1) as cluster:
        alloc = await deploy(cluster, docker, image := FakeImage(b"one"))
        await copied(cluster, image, 1)
        (row,) = decide.in_namespace(cluster.world.state, "default")
        with pytest.raises(ConflictError, match="x-nomadpy-copy-images"):
            await cluster.call(images.DELETE, calls.Write(id=f"{row.name}@{row.digest}"))
        assert (await deploy(cluster, docker, image, no_copy=True)).id == alloc.id
        await copied(cluster, image, 0)
        assert backup_statuses(cluster) == [("db:1", "excluded")]


async def test_an_earlier_versions_copy_stays_until_a_newer_one_needs_its_space(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=1, image_limit_mb=1) as cluster:
        versions = [FakeImage(bytes([number]) * (MIB * 3 // 10)) for number in range(4)]
        for image in versions:
            await deploy(cluster, docker, image, count=0)
            await copied(cluster, image, 1)
            await asyncio.sleep(150)
        assert [bool(holders(cluster, image)) for image in versions] == [False, True, True, True]
        listed = body(await cluster.call(images.LIST, calls.Read()))
        assert [row["ExpiryTime"] for row in listed] == [0, 0, 0]


async def test_an_upload_that_a_removed_service_is_pinned_to_does_not_expire(
    tmp_path, docker, monkeypatch
):
    async with docker_cluster(tmp_path, nodes=1) as cluster:
        await cluster.push(kept := FakeImage(b"kept"))
        await cluster.push(unused := FakeImage(b"unused"))
        record = Record(kept_pins={"db": pin(kept, upload=cluster.row(kept).reference)})
        wanted = {("default", reference) for reference in kept_images(record)}
        monkeypatch.setattr(copier, "wanted_origins", lambda *_: wanted)
        await cluster.world.until(lambda: not cluster.row(unused), "the expiry", seconds=300)
        assert cluster.row(kept)


async def test_a_service_without_replicas_gets_a_copy(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=1) as cluster:
        await deploy(cluster, docker, image := FakeImage(b"one"), count=0)
        assert await copied(cluster, image, 1) == list(cluster.nodes)


async def test_a_copy_is_not_pending_forever_if_its_task_never_starts(tmp_path, docker):
    async with docker_cluster(tmp_path, nodes=1) as cluster:
        await deploy(cluster, docker, FakeImage(b"one"), starts=False)
        assert await status(cluster) == [("pending", "")]
        await asyncio.sleep(copier.START_S + 10)
        assert await status(cluster) == [
            ("failed", "no ready node with free disk space has the image")
        ]


async def test_any_upgraded_node_that_reaches_the_registry_resolves_a_tag(tmp_path, docker):
    async with docker_cluster(tmp_path) as cluster:

        async def resolve(count=1):
            request = ImageResolveRequest(tags=[TagQuery(tag="db:1")] * count)
            return body(await cluster.call(images.RESOLVE, request))[0]

        for node_id in cluster.nodes:
            docker.unreachable_from = cluster.nodes.keys() - {node_id}
            assert (await resolve())["Pins"]
        docker.unreachable_from = set(cluster.nodes)
        assert (await resolve())["Problem"] == "connection refused"
        with pytest.raises(InvalidRequestError, match="at most"):
            await resolve(MAX_LOOKUPS + 1)
