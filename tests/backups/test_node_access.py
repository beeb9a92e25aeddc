"""What a client without a server can do in the bucket: simulated servers, with a real S3 service and the real restic."""

import asyncio
import contextlib
import hashlib
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.agent.volumes.backups.storage_relay import StorageRelay
from nomadpy.agent.volumes.backups.tasks import BackupTasks
from nomadpy.backups import layout, signed_requests, trash
from nomadpy.backups.signed_requests import DIGEST
from nomadpy.config.integrations.cluster_settings import volume_backups_block
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models.calls.volume_backups import VolumeBackupsRequest, VolumeTaskReply
from nomadpy.models.cluster.backup_calls import DatabaseRequest, RepositoryName, RepositoryRequest
from nomadpy.models.cluster.settings import ClientSettingsRequest
from nomadpy.models.jobs.job import DATABASE_META
from nomadpy.models.nodes.node import VERSION_ATTRIBUTE
from nomadpy.pki.roles import Identity
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import backups as methods
from nomadpy.rpc.methods import client, cluster_settings, host_volumes
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.server.applications.backups import storage_keeper
from nomadpy.server.applications.backups.storage_keeper import StorageKeeper
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.storage.backup_policy import KEYS_WITHHELD
from nomadpy.server.storage.backup_tickets import issue_ticket
from nomadpy.state.tables.cluster_settings import settings_index
from tests.backups.test_backup_warnings import storage as place_in
from tests.support.server.backup_policy import STORAGE, SimulatedBucket, enable
from tests.support.server.server_world import job
from tests.support.server.volume_storage import storage
from tests.support.waiting import until

DATA = RepositoryName(namespace="default", volume="data")
FILE_ID = hashlib.sha256(b"file").hexdigest()


class Client:
    """Calls the leader with a client's certificate."""

    def __init__(self, world, node):
        self.world, self.node = world, node
        self.identity = {"node_id": node.node.id, "secret_id": node.node.node.secret_id}

    async def call(self, method, request, timeout_s=None):
        context = CallContext(peer=Identity(role="client", region="global"))
        dispatcher = self.world.leader.server.router._dispatcher
        return await dispatcher.dispatch_local(method, replace(request, **self.identity), context)

    @contextlib.asynccontextmanager
    async def backups(self, place, cache_dir):
        tasks = BackupTasks(
            VolumeBackupsBlock(),
            Mock(),
            cache_dir=cache_dir,
            users=Mock(),
            publish=Mock(),
            new_relay=lambda: StorageRelay(self, lambda: ("", ""), SystemEntropy()),
        )
        tasks.configure(VolumeBackupsBlock(), (), place.without_key())
        running = asyncio.create_task(tasks.run())
        try:
            yield tasks
        finally:
            running.cancel()
            await asyncio.wait([running])


@contextlib.asynccontextmanager
async def cluster(monkeypatch, s3):
    """`owner` has the volume "data", and `other` has none."""
    simulated, bucket = SimulatedBucket(monkeypatch), s3.new_bucket()
    place = place_in(s3, f"s3://{bucket}/prod")
    async with storage() as store:
        await simulated.connect(store)
        await store.create()
        await enable(store.world, storage=place, exclude=["*/*"])
        nodes = sorted(store.nodes, key=lambda node: node.node.id != store.volume.node_id)
        owner, other = (Client(store.world, node) for node in nodes)
        server = store.world.leader.server
        yield SimpleNamespace(
            store=store,
            server=server,
            keys=server.backups.fence._secrets().keys,
            place=place,
            bucket=bucket,
            owner=owner,
            other=other,
            objects=lambda: {key: s3.get(bucket, key) for key in s3.keys(bucket)},
            put=lambda key, data: s3.put(bucket, key, data),
        )


async def back_up(repository, directory, text):
    (directory / "volume").mkdir(exist_ok=True)
    (directory / "volume/file").write_text(text)
    await repository.ensure()
    return await repository.back_up(str(directory / "volume"), "v", "scheduled")


async def restored(repository, backup_id, target):
    await repository.backups()
    await repository.restore(backup_id, target)
    return (target / "volume/file").read_text()


@pytest.mark.real_time
@pytest.mark.slow
async def test_a_node_uses_only_its_own_backups_and_its_deletions_can_be_undone(
    monkeypatch, s3, tmp_path
):
    async with (
        cluster(monkeypatch, s3) as site,
        site.owner.backups(site.place, tmp_path / "owner") as own,
        site.other.backups(site.place, tmp_path / "other") as foreign,
    ):
        repository = await own._with_all_keys(DATA)
        # An interrupted `restic init` leaves a key without a config.
        await repository.ensure()
        s3.client.delete_object(Bucket=site.bucket, Key="prod/volumes/default.volumes/data/config")
        backup_id = await back_up(repository, tmp_path, "orders")
        for tasks, name in ((foreign, DATA), (own, replace(DATA, volume="neighbor"))):
            with pytest.raises(BackupError, match="does not have a volume"):
                await tasks._with_all_keys(name)

        # The servers have another node list the backups, as for a lost volume.
        settings = SettingsStore(site.server.core, site.server.services.keyring)
        elsewhere = replace(site.store.volume, node_id=site.other.node.node.id)
        ticket = issue_ticket(
            settings, elsewhere, site.server.core.clock.now_ns(), may_delete=False
        )
        listing = VolumeBackupsRequest(
            node_id="", volume_id="v", namespace="default", name="data", ticket=ticket
        )
        assert [row.id for row in (await foreign.backups(None, listing)).backups] == [backup_id]
        request = RepositoryRequest(repository=replace(DATA, ticket=ticket))
        (location,) = (await site.other.call(methods.OPEN_REPOSITORY, request)).locations
        assert location.password != site.keys.password
        read = replace(request, location=location.url, method="GET", kind="data", name=FILE_ID)
        with pytest.raises(PermissionDeniedError):
            await site.other.call(methods.AUTHORIZE_REPOSITORY, read)
        with pytest.raises(PermissionDeniedError):
            borrowed = RepositoryRequest(repository=replace(DATA, volume="x", ticket=ticket))
            await site.other.call(methods.OPEN_REPOSITORY, borrowed)

        since_ns = site.server.core.clock.now_ns()
        await repository.delete([backup_id])
        assert await repository.backups() == []
        assert not [
            key
            for key in site.objects()
            if key.startswith("prod/volumes/") and "/data/data/" in key
        ]
        keeper = site.server.duties.of(StorageKeeper)
        await keeper.empty_trash()
        assert trash.undelete(site.place, site.other.node.node.id, since_ns, since_ns) == 0
        assert trash.undelete(site.place, site.owner.node.node.id, since_ns, since_ns)
        assert await restored(repository, backup_id, tmp_path / "copy") == "orders"

        monkeypatch.setattr(trash, "KEEP_NS", 0)
        kept = {key for key in site.objects() if "/trash/" not in key}
        await keeper.empty_trash()
        assert set(site.objects()) == kept


@pytest.mark.real_time
@pytest.mark.slow
async def test_a_shared_repository_from_before_is_read_only_during_a_restore(
    monkeypatch, s3, tmp_path
):
    async with (
        cluster(monkeypatch, s3) as site,
        site.owner.backups(site.place, tmp_path / "owner") as own,
    ):
        block = volume_backups_block(layout.volume_settings(site.place, site.keys.password))
        shared = Repository(block, tmp_path / "shared", "default", "data")
        old_id = await back_up(shared, tmp_path, "before")
        before = site.objects()
        repository = await own._with_all_keys(DATA)
        new_id = await back_up(repository, tmp_path, "after")
        assert [row.id for row in await repository.backups()] == [old_id, new_id]
        await repository.forget([old_id])

        url = f"{layout.restic_repository(site.place)}/default"
        read = RepositoryRequest(repository=DATA, location=url, method="LIST", kind="data")
        for request in (read, replace(read, method="DELETE", kind="snapshots", name=FILE_ID)):
            with pytest.raises(PermissionDeniedError):
                await site.owner.call(methods.AUTHORIZE_REPOSITORY, request)

        node, started = site.owner.node, asyncio.Event()
        node.repository.append(0)

        async def still_running(*_):
            started.set()
            return VolumeTaskReply()

        node.dispatcher.unregister(client.RUN_VOLUME_TASK)
        node.dispatcher.register(client.RUN_VOLUME_TASK, still_running)
        await site.store.start(host_volumes.RESTORE, backup="0")
        await started.wait()
        assert await restored(await own._with_all_keys(DATA), old_id, tmp_path / "copy") == "before"
        assert site.objects().items() >= before.items()


@pytest.mark.real_time
@pytest.mark.slow
async def test_no_signature_lets_a_node_destroy_an_object(monkeypatch, s3):
    async with cluster(monkeypatch, s3) as site:
        request = RepositoryRequest(repository=DATA)
        (location,) = (await site.owner.call(methods.OPEN_REPOSITORY, request)).locations
        site.put("prod/volumes/default.volumes/data/config", b"config")
        upload = replace(
            request,
            location=location.url,
            method="PUT",
            kind="data",
            name=FILE_ID,
            headers={DIGEST: FILE_ID},
        )
        copying = replace(upload, headers={DIGEST: FILE_ID, "x-amz-copy-source": "/b/state"})
        signed = (await site.owner.call(methods.AUTHORIZE_REPOSITORY, copying)).signed
        assert "x-amz-copy-source" not in str(signed.headers).lower()
        assert site.place.secret_access_key.encode() not in msgspec.json.encode(signed)
        for change in (
            {"headers": {DIGEST: "UNSIGNED-PAYLOAD"}},
            {"name": "0" * 64},
            {"name": "../../../../state/a", "method": "GET"},
            {"kind": "../neighbor/data", "method": "LIST"},
            {"kind": "config"},
            {"kind": "config", "method": "DELETE"},
            {"location": location.url.replace("/data", "/neighbor")},
        ):
            with pytest.raises(PermissionDeniedError):
                await site.owner.call(methods.AUTHORIZE_REPOSITORY, replace(upload, **change))

        world = site.store.world
        await world.register(job("db", Meta={DATABASE_META: "db-1"}))
        await until(lambda: world.state.allocs_by_job("default", "db"))
        (alloc,) = world.state.allocs_by_job("default", "db")
        member, stranger = sorted(
            (site.owner, site.other), key=lambda each: each.node.node.id != alloc.node_id
        )
        key = "prod/postgres/default/backup/db-1/backup.info"
        site.put(key, b"good")
        digest = {DIGEST: hashlib.sha256(b"bad").hexdigest()}
        write = DatabaseRequest(
            namespace="default", stanza="db-1", method="PUT", key=key, headers=digest
        )
        for caller, change in (
            (stranger, {"method": "GET"}),
            (member, {"method": "DELETE"}),
            (member, {"deleted": [key, key.replace("db-1", "db-2")]}),
            (member, {"stanza": "db-2", "key": key.replace("db-1", "db-2")}),
        ):
            with pytest.raises(PermissionDeniedError):
                await caller.call(methods.AUTHORIZE_DATABASE, replace(write, **change))
        signed = (await member.call(methods.AUTHORIZE_DATABASE, write)).signed
        async with (
            signed_requests.new_session() as session,
            signed_requests.send(session, signed, "", b"bad"),
        ):
            assert site.objects()[key] == b"bad"
        await member.call(methods.AUTHORIZE_DATABASE, replace(write, deleted=[key]))
        assert key not in site.objects()
        assert trash.undelete(site.place, alloc.node_id, 0, 1) == 1
        assert site.objects()[key] == b"good"


async def test_an_upgraded_cluster_withdraws_the_key_once_no_client_needs_it(monkeypatch):
    simulated = SimulatedBucket(monkeypatch)
    async with storage() as store:
        world, node = store.world, store.nodes[0].node
        await simulated.connect(store)

        async def runs(version):
            await node.register(attributes=node.node.attributes | {VERSION_ATTRIBUTE: version})

        async def has_key():
            await asyncio.sleep(2 * storage_keeper.UPGRADE_POLL_S)
            request = ClientSettingsRequest(node_id=node.id, secret_id=node.node.secret_id)
            settings = await world.leader.server.router.call(cluster_settings.FOR_CLIENT, request)
            return STORAGE.secret_access_key.encode() in msgspec.json.encode(settings)

        await runs("0.5.0")
        await enable(world)
        assert not await has_key()
        # This leaves the policy as 0.5 stored it.
        forget = ClusterSettingsWrite(deleted=[KEYS_WITHHELD.name], cas=settings_index(world.state))
        await world.leader.server.core.propose(forget)
        assert await has_key()
        assert "until these are upgraded: n0" in str((await world.get(methods.STATUS))["Warnings"])
        await runs("0.6.0")
        assert not await has_key()
        await runs("0.5.0")
        assert not await has_key()


async def test_clients_keep_the_key_while_the_upgrade_can_be_undone(monkeypatch):
    simulated = SimulatedBucket(monkeypatch)
    async with storage(log_formats=(1, 15)) as store:
        world, node = store.world, store.nodes[0].node
        await simulated.connect(store)
        await enable(world)
        await asyncio.sleep(2 * storage_keeper.UPGRADE_POLL_S)
        request = ClientSettingsRequest(node_id=node.id, secret_id=node.node.secret_id)
        settings = await world.leader.server.router.call(cluster_settings.FOR_CLIENT, request)
        assert settings.storage is None
        assert STORAGE.secret_access_key in settings.values.values()
