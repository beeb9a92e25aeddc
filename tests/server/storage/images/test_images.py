"""Cluster images on virtual time: real servers, and the real image code of clients on temporary directories."""

import asyncio
import contextlib
import hashlib
import io
import json
import os
import tarfile
from pathlib import Path

import msgspec
import pytest

from nomadpy.agent.images import blobs
from nomadpy.agent.images import node as node_images
from nomadpy.agent.images.backups import ImageBackups
from nomadpy.agent.images.node import NodeImages
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace, Places
from nomadpy.models.calls.images import ImageChunk, ImageLookupRequest, ImagePushRequest
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.images import MAX_UPLOADS, PREFIX, Blob, ImageManifest, LoadPlan
from nomadpy.models.nodes.node import DISPOSABLE_ATTRIBUTE, DrainSpec, NodePool
from nomadpy.models.nodes.volume_backup import RESTIC_ATTRIBUTE, VolumeBackup
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import images, jobs, namespaces, node_pools
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    NotFoundError,
    ValidationError,
)
from nomadpy.server.storage.blob_store import VERIFY_S
from nomadpy.server.storage.images import decide
from tests.server.cluster.nodes.test_leaving import leave
from tests.support.server.server_world import body, job, running

BASE = b"base" * 200_000
UNUSED_S = 100


@pytest.fixture(autouse=True)
def short_retention(monkeypatch):
    monkeypatch.setattr(decide, "UNUSED_NS", UNUSED_S * 10**9)
    monkeypatch.setattr(blobs, "GRACE_S", 20)
    monkeypatch.setattr(node_images, "COLLECT_S", 10)


def blob_of(data: bytes) -> Blob:
    return Blob(digest=f"sha256:{hashlib.sha256(data).hexdigest()}", size=len(data))


class FakeImage:
    def __init__(self, *layers: bytes, config: bytes = b"", **fields) -> None:
        listed = [blob_of(layer).digest for layer in layers]
        self.config = config or json.dumps({"rootfs": {"diff_ids": listed}, **fields}).encode()
        self.data = {blob_of(data).digest: data for data in (self.config, *layers)}
        self.manifest = ImageManifest(
            name="web", config=blob_of(self.config), layers=tuple(map(blob_of, layers))
        )
        self.id = f"web@{self.manifest.config.digest}"
        self.reference = PREFIX + self.id


class Cluster:
    """Also the Caller of its clients."""

    def __init__(self, world, root) -> None:
        self.world, self.root = world, root
        self.nodes, self.stores, self.links = {}, {}, {}
        self.run_files = {}

    async def call(self, method, request, *, timeout_s=None):
        return await (await self.world.has_leader()).server.call(method, request)

    def open(self, method, request):
        return self.world.leader.server.open(method, request)

    async def add_node(self, name: str, stack: contextlib.AsyncExitStack) -> None:
        node = await self.world.node(name)
        clock, secret = self.world.leader.server.core.clock, node.node.secret_id
        store = NodeImages(self, self.root / node.id, clock, lambda: (node.id, secret))
        dispatcher, link = (
            Dispatcher(),
            await stack.enter_async_context(contextlib.AsyncExitStack()),
        )
        store.serve(dispatcher)
        self.run_files[node.id] = RunFileStore(self, store, clock, lambda: (node.id, secret))
        self.run_files[node.id].serve(dispatcher)
        await self.world.caught_up()
        addresses = [server.address for server in self.world.servers]
        await link.enter_async_context(node.attached(dispatcher, *addresses))
        link.callback(asyncio.create_task(store.run()).cancel)
        self.nodes[node.id], self.stores[node.id], self.links[node.id] = node, store, link

    async def lose(self, node_id: str) -> None:
        await self.links[node_id].aclose()
        await self.nodes[node_id].heartbeat("down")

    async def begin(self, image: FakeImage, namespace: str = "default"):
        options = WriteOptions(namespace=namespace)
        request = ImagePushRequest(manifest=image.manifest, options=options)
        return body(await self.call(images.PUSH, request))

    async def send(self, image, digest, data, offset=0, namespace="default") -> int:
        options = WriteOptions(namespace=namespace)
        chunk = ImageChunk(
            image=image.id, digest=digest, offset=offset, payload=data, options=options
        )
        return body(await self.call(images.UPLOAD, chunk))["Offset"]

    async def push(self, image: FakeImage, namespace: str = "default") -> list[bytes]:
        """Return the blobs that had to be sent."""
        missing = (await self.begin(image, namespace))["Missing"]
        for digest in missing:
            await self.send(image, digest, image.data[digest], namespace=namespace)
        assert not (await self.begin(image, namespace))["Missing"]
        return [image.data[digest] for digest in missing]

    def row(self, image: FakeImage):
        namespace = decide.in_namespace(self.world.state, "default")
        return next((row for row in namespace if row.reference == image.reference), None)

    async def copies(self, image: FakeImage, *, exclude: str = "") -> tuple[str, ...]:
        def poll():
            nodes = self.row(image).nodes
            return len(nodes) == 2 and exclude not in nodes and nodes

        return await self.world.until(poll, "two copies", seconds=VERIFY_S + 60)

    def files(self, node_id: str = "*") -> set[bytes]:
        return {path.read_bytes() for path in self.root.glob(f"{node_id}/*/*")}

    async def namespace(self, name: str, **fields) -> None:
        await self.call(
            namespaces.UPSERT, calls.NamespaceWrite(namespace=Namespace(name=name, **fields))
        )

    async def run(self, reference: str, namespace: str = "default", **fields):
        spec = job(config={"image": reference}, **fields)
        await self.world.register(spec, namespace=namespace)
        return await self.world.until(lambda: self.world.state.allocs_by_job(namespace, "web"))

    async def load(self, alloc, reference: str, plan=None) -> tarfile.TarFile:
        chunks = await self.stores[alloc.node_id].archive(alloc.id, reference, "the:tag", plan)
        return tarfile.TarFile(fileobj=io.BytesIO(b"".join([chunk async for chunk in chunks])))


@contextlib.asynccontextmanager
async def cluster_of(root, nodes: int = 3, servers: int = 1, **settings):
    async with running(servers, **settings) as world, contextlib.AsyncExitStack() as stack:
        cluster = Cluster(world, root)
        for number in range(nodes):
            await cluster.add_node(f"n{number}", stack)
        yield cluster


async def test_only_the_changed_layer_is_sent_and_no_layer_enters_the_log(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        old, new = FakeImage(BASE, b"one"), FakeImage(BASE, b"two")
        assert await cluster.push(old) == [old.config, BASE, b"one"]
        assert await cluster.push(new) == [new.config, b"two"]
        assert await cluster.push(new) == []
        for node in await cluster.copies(new):
            assert cluster.files(node) >= set(new.data.values())
        assert len(msgspec.msgpack.encode(cluster.row(new))) < 1000


async def test_a_lookup_finds_only_the_namespaces_own_finished_blobs(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        new = FakeImage(BASE, b"two")
        await cluster.push(FakeImage(BASE, b"one"))
        await cluster.begin(new)
        for namespace, expected in ("default", [blob_of(BASE)]), ("other", []):
            request = ImageLookupRequest(
                digests=list(new.data), options=WriteOptions(namespace=namespace)
            )
            assert body(await cluster.call(images.LOOKUP, request))["Blobs"] == msgspec.to_builtins(
                expected
            )


async def test_a_node_leaves_out_only_the_layers_that_docker_has_in_the_same_order(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        image = FakeImage(BASE, b"two", b"top")
        await cluster.push(image)
        (alloc,) = await cluster.run(image.reference)
        plan = LoadPlan([[blob_of(layer).digest for layer in (BASE, b"one", b"top")]])
        archive = await cluster.load(alloc, image.reference, plan)
        assert [archive.extractfile(member).read() for member in archive][1:] == [
            image.config,
            b"two",
            b"top",
        ]


async def test_an_image_is_placed_only_on_nodes_with_its_architecture(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        world, [intel] = cluster.world, cluster.nodes.values()
        for_arm, for_intel = (FakeImage(BASE, architecture=cpu) for cpu in ("arm64", "amd64"))
        await cluster.push(for_arm)
        await cluster.push(for_intel)
        assert cluster.row(for_arm).platform == "linux/arm64"

        async def nodes_of(spec):
            await world.register(spec)
            await world.settled()
            allocs = world.state.allocs_by_job("default", "web")
            return [alloc.node_id for alloc in allocs if alloc.desired_status == "run"]

        spec = job(config={"image": for_arm.reference})
        assert await nodes_of(spec) == []
        arm = await world.node("n1", attributes={**intel.node.attributes, "cpu.arch": "arm64"})
        assert await nodes_of(spec) == [arm.id]

        stored = msgspec.json.encode(world.state.job("default", "web")).decode()
        assert await nodes_of(json.loads(stored.replace(for_arm.id, for_intel.id))) == [intel.id]

        await arm.heartbeat("down")
        await nodes_of(
            spec | {"Constraints": [{"LTarget": "${attr.cpu.arch}", "Operand": "is_set"}]}
        )
        assert "arm64" not in str(world.state.job("default", "web").task_groups[0].constraints)


async def test_a_node_gets_a_registry_login_only_for_its_own_allocations(tmp_path):
    async with cluster_of(tmp_path, nodes=2) as cluster:
        (alloc,) = await cluster.run("ghcr.io/team/app")
        (other,) = cluster.stores.keys() - {alloc.node_id}
        assert not (await cluster.stores[alloc.node_id].login(alloc.id, "ghcr.io/a")).password
        with pytest.raises(NotFoundError, match="not on this node"):
            await cluster.stores[other].login(alloc.id, "ghcr.io/a")


async def test_a_new_leader_replaces_the_copy_of_a_lost_node(tmp_path):
    async with cluster_of(tmp_path, servers=3) as cluster:
        image, world = FakeImage(BASE, b"one", BASE), cluster.world
        await cluster.push(image)
        await cluster.run(image.reference)
        first, _ = await cluster.copies(image)
        await cluster.lose(first)
        await world.leading.crash(power=True)
        for node in await cluster.copies(image, exclude=first):
            assert cluster.files(node) == set(image.data.values())
        (alloc,) = await world.until(
            lambda: [a for a in world.state.allocs_by_job("default", "web") if a.node_id != first]
        )
        archive = await cluster.load(alloc, image.reference)
        (entry,) = json.load(archive.extractfile("manifest.json"))
        assert entry["RepoTags"] == ["the:tag"]
        assert [archive.extractfile(name).read() for name in entry["Layers"]] == [
            BASE,
            b"one",
            BASE,
        ]


async def test_an_image_moves_off_a_disposable_node(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        await cluster.push(image := FakeImage(BASE))
        node = cluster.nodes[(await cluster.copies(image))[0]]
        await node.register(attributes={**node.node.attributes, DISPOSABLE_ATTRIBUTE: "true"})
        await cluster.copies(image, exclude=node.id)


async def test_nodes_that_leave_together_wait_until_their_image_is_elsewhere(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        await cluster.push(image := FakeImage(BASE))
        holders = await cluster.copies(image)
        await asyncio.sleep(3)  # The keeper is now between two rounds.
        deadline = DrainSpec(deadline=60 * 10**9)
        await asyncio.gather(*(leave(cluster.world, cluster.nodes[n], deadline) for n in holders))
        (survivor,) = cluster.nodes.keys() - holders
        assert cluster.files(survivor) == set(image.data.values())


async def test_an_upload_moves_on_when_its_node_disconnects(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        image = FakeImage(BASE)
        await cluster.begin(image)
        gone = cluster.row(image).upload_node
        await cluster.links[gone].aclose()
        await cluster.push(image)
        await cluster.copies(image, exclude=gone)


@pytest.mark.slow
async def test_a_corrupt_copy_is_never_passed_on_and_is_repaired(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        image = FakeImage(BASE)
        await cluster.push(image)
        first, second = await cluster.copies(image)
        (third,) = cluster.nodes.keys() - {first, second}
        (tmp_path / first / "default" / blob_of(BASE).digest[7:]).write_bytes(bytes(len(BASE)))
        pinned = [{"LTarget": "${node.unique.id}", "RTarget": third, "Operand": "="}]
        (alloc,) = await cluster.run(image.reference, Constraints=pinned)
        await cluster.load(alloc, image.reference)
        assert cluster.files(third) == set(image.data.values())
        assert cluster.files(first) == {image.config}
        await asyncio.sleep(VERIFY_S + 20)
        assert cluster.files(first) == set(image.data.values())


@pytest.mark.slow
async def test_an_image_is_kept_for_old_job_versions_and_collected_afterwards(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        old, new, unused, abandoned = (FakeImage(BASE, text) for text in (b"1", b"2", b"3", b"44"))
        for image in (old, new, unused):
            await cluster.push(image)
        await cluster.begin(abandoned)
        await cluster.send(abandoned, blob_of(b"44").digest, b"4")
        assert b"4" in cluster.files()
        await cluster.run(old.reference)
        await cluster.run(new.reference)
        await asyncio.sleep(UNUSED_S + 60)
        assert cluster.files() == {*old.data.values(), *new.data.values()}
        listed = await cluster.world.get(images.LIST)
        assert [(row["Status"], row["Jobs"]) for row in listed] == [("ready", ["web"])] * 2
        for node in cluster.nodes.values():
            await node.obey()
        with pytest.raises(ConflictError, match='version of job "web"'):
            await cluster.world.write(images.DELETE, old.id)

        await cluster.call(jobs.DEREGISTER, calls.JobDeregister(job_id="web", purge=True))
        await asyncio.sleep(UNUSED_S - 10)
        assert cluster.row(old)
        await asyncio.sleep(70)
        assert not await cluster.world.get(images.LIST)
        assert not cluster.files()


async def test_a_digest_grants_another_namespace_no_access(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        secret, own = FakeImage(b"secret"), FakeImage(b"own")
        await cluster.push(secret)
        await cluster.namespace("other")
        assert not await cluster.world.get(images.LIST, namespace="other")
        with pytest.raises(ValidationError, match='not found in namespace "other"'):
            await cluster.run(secret.reference, "other")

        assert (await cluster.begin(secret, "other"))["Missing"] == list(secret.data)
        assert await cluster.send(secret, blob_of(b"secret").digest, b"", namespace="other") == 0
        await cluster.push(own, "other")
        (alloc,) = await cluster.run(own.reference, "other")
        with pytest.raises(NotFoundError, match='not found in namespace "other"'):
            await cluster.load(alloc, secret.reference)


@pytest.mark.parametrize(
    "config",
    [
        '{"rootfs": {"diff_ids": ["THEIRS"]}}',
        '{"rootfs": {"diff_ids": ["OURS"]}, "RootFS": {"diff_ids": ["THEIRS"]}}',
        '{"rootfs": {"diff_ids": ["OURS"], "DIFF_IDS": ["THEIRS"]}}',
        '{"rootfs": {"diff_ids": ["OURS"]}, "rootf\\u017f": {"diff_ids": ["THEIRS"]}}',
        "[" * 100_000,
    ],
    ids=["plain", "case", "inner case", "unicode folding", "nested"],
)
async def test_a_configuration_cannot_list_layers_that_were_not_uploaded(tmp_path, config):
    text = config.replace("THEIRS", blob_of(b"secret").digest).replace("OURS", blob_of(b"x").digest)
    async with cluster_of(tmp_path, nodes=1) as cluster:
        image = FakeImage(b"x", config=text.encode())
        with pytest.raises(InvalidRequestError, match="configuration"):
            await cluster.push(image)
        with pytest.raises(ValidationError, match="not found"):
            await cluster.run(image.reference)


async def test_chunks_resume_and_must_match_the_declared_blob(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        image, digest = FakeImage(b"abcd"), blob_of(b"abcd").digest
        await cluster.begin(image)
        assert await cluster.send(image, digest, b"ab") == 2
        assert await cluster.send(image, digest, b"ab") == 2
        with pytest.raises(InvalidRequestError, match="larger than 4 bytes"):
            await cluster.send(image, digest, b"cde", 2)
        with pytest.raises(InvalidRequestError, match="does not match"):
            await cluster.send(image, digest, b"xx", 2)
        with pytest.raises(NotFoundError, match="has no blob"):
            await cluster.send(image, "../escape", b"x")
        assert await cluster.send(image, digest, b"cd", 2) == 0
        assert await cluster.send(image, digest, b"abcd") == 4


async def test_a_namespace_is_limited_in_bytes_and_in_unfinished_uploads(tmp_path):
    async with cluster_of(tmp_path, nodes=1, image_limit_mb=1) as cluster:
        await cluster.push(FakeImage(BASE))
        with pytest.raises(InvalidRequestError, match="would use 2 MiB, but the limit is 1 MiB"):
            await cluster.begin(FakeImage(BASE + b"!"))
        for number in range(MAX_UPLOADS):
            await cluster.begin(FakeImage(BASE, b"%d" % number))
        with pytest.raises(InvalidRequestError, match="unfinished uploads"):
            await cluster.begin(FakeImage(b"one more"))
        await cluster.namespace("other")
        await cluster.push(FakeImage(BASE + b"!"), "other")


async def test_images_stay_in_their_namespaces_node_pools(tmp_path):
    async with cluster_of(tmp_path, nodes=1) as cluster:
        await cluster.call(node_pools.UPSERT, calls.NodePoolWrite(pool=NodePool(name="own")))
        pools = Places(default="own", allowed=["own"])
        await cluster.namespace("other", node_pool_configuration=pools)
        with pytest.raises(ConflictError, match="node pools"):
            await cluster.begin(FakeImage(b"x"), "other")
        for node in cluster.nodes.values():
            await node.register(node_pool="own")
        await cluster.push(FakeImage(b"x"), "other")


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"name": "../web"}, "invalid image name"),
        ({"config": Blob(digest="sha256:../x", size=1)}, "invalid digest"),
        ({"layers": (Blob(digest=blob_of(b"").digest, size=-1),)}, "invalid size"),
        ({"layers": (Blob(digest=blob_of(b"").digest, size=11 << 30),)}, "10 GiB"),
        ({"layers": (blob_of(b"x"),) * 129}, "129 layers"),
    ],
)
async def test_an_invalid_manifest_is_rejected(tmp_path, change, error):
    async with cluster_of(tmp_path, nodes=0) as cluster:
        image = FakeImage(b"x")
        image.manifest = msgspec.structs.replace(image.manifest, **change)
        with pytest.raises(InvalidRequestError, match=error):
            await cluster.begin(image)


async def test_a_mounted_image_must_exist_and_is_kept_like_a_tasks_own(tmp_path):
    async with cluster_of(tmp_path) as cluster:
        files = FakeImage(b"files")
        spec = job(
            config={"image": "web", "image_mount": [{"image": files.reference, "target": "/x"}]}
        )
        spec["TaskGroups"][0]["Tasks"][0]["Driver"] = "docker"
        with pytest.raises(ValidationError, match="not found in namespace"):
            await cluster.call(jobs.REGISTER, calls.JobWrite(job=spec))
        await cluster.push(files)
        await cluster.call(jobs.REGISTER, calls.JobWrite(job=spec))
        await asyncio.sleep(UNUSED_S + 60)
        assert cluster.files() == set(files.data.values())


class Snapshots:
    """A restic repository in memory. tests/drill/test_data_recovery.py uses the real one."""

    def __init__(self, *earlier: VolumeBackup) -> None:
        self.files = {backup: {} for backup in earlier}

    async def backups(self):
        return list(self.files)

    ensure = backups

    def misdated(self):
        return set()

    async def back_up(self, path, digest, reason):
        backup = VolumeBackup(id=digest, time=0, volume_id=digest, reason=reason)
        self.files[backup] = {name: Path(path, name).read_bytes() for name in os.listdir(path)}

    async def delete(self, ids):
        self.files = {backup: data for backup, data in self.files.items() if backup.id not in ids}

    async def restore(self, backup_id, target):
        (files,) = (files for backup, files in self.files.items() if backup.id == backup_id)
        (target / "blobs").mkdir()
        for name, data in files.items():
            (target / "blobs" / name).write_bytes(data)


async def test_an_image_is_restored_from_its_backup_after_all_of_its_nodes_are_lost(tmp_path):
    async with (
        running() as world,
        asyncio.TaskGroup() as group,
        contextlib.AsyncExitStack() as stack,
    ):
        site, image = Cluster(world, tmp_path), FakeImage(BASE)
        now_ns = world.leader.server.core.clock.now_ns()
        repository = Snapshots(
            *(
                VolumeBackup(id=name, time=now_ns - days * 86400 * 10**9, volume_id=name, reason="")
                for name, days in (("expired", 38), ("recent", 36))
            )
        )

        async def add_node(name):
            await site.add_node(name, stack)
            node = list(site.nodes.values())[-1]
            backups = ImageBackups(
                site.stores[node.id].blobs, group, lambda _: asyncio.sleep(0, repository)
            )
            site.stores[node.id].backups = lambda: backups
            await node.register(attributes={**node.node.attributes, RESTIC_ATTRIBUTE: "1"})
            return node.id

        old = await add_node("n0")
        await site.push(image)
        await world.until(lambda: site.row(image).backup_time, "the backup")
        assert [backup.id for backup in repository.files] == ["recent", site.row(image).digest]
        await site.lose(old)
        new = await add_node("n1")
        await world.until(lambda: new in site.row(image).nodes, "the restore")
        assert site.files(new) == set(image.data.values())
