"""Which backups a recovery uses, on simulated servers. Backup IDs are a volume's name and a time."""

import asyncio
import contextlib

from msgspec.structs import replace

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeBackupsReply, VolumeTaskReply
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.nodes.volume_backup import BackupPolicy, VolumeBackup
from nomadpy.restore.plan import parts_of
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime.units import SECOND
from tests.support.server.backup_policy import SimulatedBucket, enable
from tests.support.server.server_world import body, job
from tests.support.server.volume_storage import WRITER, StorageNode, storage


class Service:
    """A job with the volumes "data" and "wal" on the first node. tasks: the requests that the nodes received."""

    def __init__(self, store):
        self.store, self.world = store, store.world
        self.stored, self.tasks, self.failing = {"data": [], "wal": []}, [], set()

    def volume(self, name):
        return next(row for row in self.world.state.host_volumes() if row.name == name)

    def add(self, name, time, capture="", *, consistent=True):
        self.stored[name].append(
            VolumeBackup(
                id=f"{name}{time}",
                time=time,
                volume_id=self.volume(name).id,
                reason="scheduled",
                consistent=consistent,
                capture_id=capture,
            )
        )

    def run(self, request):
        self.tasks.append(request)
        return VolumeTaskReply(done=True, error="disk full" * (request.volume_id in self.failing))

    def backups(self, request):
        name = request.name or self.world.state.host_volume("default", request.volume_id).name
        return VolumeBackupsReply(backups=self.stored[name])

    async def lose_node(self):
        await self.store.nodes[0].node.heartbeat("down")

    async def plan(self, name, **flags):
        """Return the backup's ID and the warnings."""
        request = calls.Read(id=self.volume(name).id, flags=flags)
        plan = body(await self.world.call(host_volumes.PLAN_RECOVERY, request))
        return plan["Backup"]["ID"], "\n".join(plan["Warnings"])

    async def recover(self, name, **flags):
        request = calls.Write(id=self.volume(name).id, flags={"force": "true", **flags})
        await self.world.call(host_volumes.RECOVER, request)
        await self.world.until(lambda: not self.volume(name).is_busy)
        assert self.volume(name).node_id == self.store.nodes[1].node.id


@contextlib.asynccontextmanager
async def service(monkeypatch):
    monkeypatch.setattr(StorageNode, "run", lambda _, request: app.run(request))
    monkeypatch.setattr(StorageNode, "backups", lambda _, request: app.backups(request))
    async with storage(heartbeat_min_ttl_s=3600.0) as store:
        app, node = Service(store), store.nodes[0].node
        for name in app.stored:
            volume = HostVolume(
                name=name, plugin_id="mkdir", requested_capabilities=[WRITER], node_id=node.id
            )
            await store.world.call(host_volumes.CREATE, calls.HostVolumeWrite(volume=volume))
        await node.register(
            host_volumes={
                name: HostVolumeInfo(name=name, path="/", id=app.volume(name).id)
                for name in app.stored
            }
        )
        requests = {name: {"Name": name, "Type": "host", "Source": name} for name in app.stored}
        await store.world.register(job("db", group={"Volumes": requests}))
        yield app


async def test_an_inconsistent_backup_is_named_but_used_only_on_request(monkeypatch):
    async with service(monkeypatch) as app:
        await app.lose_node()
        app.add("data", 1, consistent=False)
        app.add("data", 2, consistent=False)
        # Earlier releases labeled no backup.
        assert (await app.plan("data"))[0] == "data2"
        app.add("data", 3)
        app.add("data", 4, consistent=False)
        backup_id, warnings = await app.plan("data")
        assert (backup_id, "recover with -backup data4" in warnings) == ("data3", True)
        backup_id, warnings = await app.plan("data", backup="data4")
        assert (backup_id, "not a point-in-time copy" in warnings) == ("data4", True)


async def test_volumes_that_are_recovered_in_turn_get_their_newest_shared_capture(monkeypatch):
    async with service(monkeypatch) as app:
        await app.lose_node()
        for time in (1, 2):
            app.add("data", time, f"capture-{time}")
            app.add("wal", time, f"capture-{time}")
        app.add("data", 3, "failed-for-wal")
        app.add("wal", 4)
        backup_id, warnings = await app.plan("data")
        assert (backup_id, "recover with -backup data3" in warnings) == ("data2", True)
        await app.recover("data")
        app.add("data", 5)
        assert (await app.plan("wal"))[0] == "wal2"


async def test_a_volume_follows_the_capture_that_was_requested_for_its_companion(monkeypatch):
    async with service(monkeypatch) as app:
        await app.lose_node()
        for time in (1, 2):
            app.add("data", time, f"capture-{time}")
            app.add("wal", time, f"capture-{time}")
        assert "that volume with -backup wal1" in (await app.plan("data", backup="data1"))[1]
        await app.recover("data", backup="data1")
        assert await app.plan("wal", backup="wal1") == ("wal1", "")
        assert (await app.plan("wal"))[0] == "wal1"
        assert "same moment" in (await app.plan("wal", backup="wal2"))[1]


async def test_a_recovery_warns_if_the_volumes_share_no_capture(monkeypatch):
    async with service(monkeypatch) as app:
        await app.lose_node()
        app.add("data", 1)
        app.add("wal", 2)
        backup_id, warnings = await app.plan("data")
        assert backup_id == "data1"
        assert 'also use "wal", which would not be from the same moment' in warnings


async def test_the_policy_retries_a_failed_backup_along_with_the_other_volumes(monkeypatch):
    bucket = SimulatedBucket(monkeypatch)
    async with service(monkeypatch) as app:
        await bucket.connect(app.store)
        app.failing.add(app.volume("wal").id)
        await enable(app.world, interval=2000 * 3600 * SECOND)
        await app.world.until(lambda: app.volume("data").last_backup_time)
        await app.world.until(lambda: not app.volume("wal").is_busy)
        app.failing.clear()
        app.tasks.clear()
        await asyncio.sleep(120)
        data, wal = sorted(app.tasks, key=lambda task: task.volume_id != app.volume("data").id)
        assert data.capture_id == wal.capture_id != ""


async def test_a_cluster_restore_knows_which_volumes_are_used_together(monkeypatch):
    async with service(monkeypatch) as app:
        data, wal = (part for part in parts_of(app.world.state, 0) if part.kind == "volume")
        assert data.set_id == wal.set_id != ""


async def test_a_manual_backup_names_the_volumes_that_it_leaves_out(monkeypatch):
    async with service(monkeypatch) as app:
        request = calls.Write(id=app.volume("data").id)
        started = body(await app.world.call(host_volumes.BACK_UP, request))
        assert started["ID"] == app.volume("data").operation.id
        assert 'leaves out "wal"' in started["Warnings"]
    async with storage() as store:
        await store.create()
        assert "Warnings" not in body(await store.start(host_volumes.BACK_UP))


async def test_a_schedule_causes_a_warning_until_the_volumes_share_it_and_their_capture(
    monkeypatch,
):
    async def schedule(name, cron):
        policy = cron and BackupPolicy(schedule=cron)
        request = calls.HostVolumeWrite(
            volume=replace(app.volume(name), backup=policy, host_path="")
        )
        return body(await app.world.call(host_volumes.CREATE, request)).get("Warnings") or ""

    async with service(monkeypatch) as app:
        assert 'also use "wal"' in await schedule("data", "* * * * *")
        assert 'also use "data"' in await schedule("wal", "@yearly")
        assert 'also use "data"' in await schedule("wal", None)
        assert await schedule("wal", "* * * * *") == ""
        await asyncio.sleep(90)
        data, wal = app.tasks[:2]
        assert data.capture_id == wal.capture_id != ""


def mounting(name, source, stack):
    definition = job(
        name,
        group={"Volumes": {"v": {"Name": "v", "Type": "host", "Source": source}}},
        Meta={"nomadpy_stack": stack},
    )
    definition["TaskGroups"][0]["Tasks"][0]["VolumeMounts"] = [{"Volume": "v", "Destination": "/v"}]
    return definition


async def test_the_plan_names_the_volumes_of_the_stack_that_keep_later_writes(monkeypatch):
    async with service(monkeypatch) as app:
        for name in ("uploads", "unrelated"):
            volume = HostVolume(
                name=name,
                plugin_id="mkdir",
                requested_capabilities=[WRITER],
                node_id=app.store.nodes[1].node.id,
            )
            await app.world.call(host_volumes.CREATE, calls.HostVolumeWrite(volume=volume))
        await app.world.register(mounting("web", "uploads", "shop"))
        await app.world.register(mounting("blog", "unrelated", "blog"))
        await app.lose_node()
        app.add("data", 1)
        assert "stack" not in (await app.plan("data"))[1]
        await app.world.register(mounting("db", "data", "shop"))
        assert 'other volumes ("uploads") do not go back' in (await app.plan("data"))[1]


async def test_a_recovery_says_which_of_a_stacks_lost_volumes_is_older(monkeypatch):
    async with service(monkeypatch) as app:
        await app.world.register(mounting("db", "data", "shop"))
        await app.world.register(mounting("web", "wal", "shop"))
        await app.world.call(host_volumes.BACK_UP, calls.Write(id=app.volume("wal").id))
        await app.world.until(lambda: app.volume("wal").last_backup_time)
        app.add("wal", app.volume("wal").last_backup_time)
        await asyncio.sleep(420)
        app.add("data", app.volume("wal").last_backup_time + 420 * SECOND)
        await app.lose_node()
        gap = '"wal" will be about 7 minutes older than "data"'
        assert gap in (await app.plan("data"))[1]
        await app.recover("wal")
        warnings = (await app.plan("data"))[1]
        assert gap in warnings
        assert "later writes" not in warnings


async def test_backups_that_started_together_are_not_reported_as_apart(monkeypatch):
    async with service(monkeypatch) as app:
        await app.world.register(mounting("db", "data", "shop"))
        await app.world.register(mounting("web", "wal", "shop"))
        request = calls.Write(id=app.volume("data").id, flags={"with": app.volume("wal").id})
        await app.world.call(host_volumes.BACK_UP, request)
        await app.world.until(
            lambda: app.volume("data").last_backup_time and app.volume("wal").last_backup_time
        )
        for name in ("data", "wal"):
            app.add(name, app.volume(name).last_backup_time + 30 * SECOND)
        await app.lose_node()
        assert "older than" not in (await app.plan("data"))[1]
