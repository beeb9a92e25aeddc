"""Recovery of a lost node's volume on simulated servers. `Storage.until` fails if a job runs on the wrong data."""

import pytest

from nomadpy.models.calls import VariableApply
from nomadpy.models.calls.volume_replicas import ReplicationWrite
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.models.nodes.volume_replica import ReplicationPolicy
from nomadpy.rpc.methods import host_volumes, variables
from nomadpy.runtime.errors import IndefiniteError, NomadError
from nomadpy.server.storage.volume_operations.recovery import choose_backup
from nomadpy.server.storage.volume_operations.targets import choose_target
from nomadpy.state.tables import host_volumes as table
from tests.support.server.alert_world import alerts
from tests.support.server.server_world import job
from tests.support.server.volume_storage import ATTRIBUTES, storage

VOLUMES = {"v": {"Name": "v", "Type": "host", "Source": "data", "Sticky": True}}
HOUR_NS = 3600 * 10**9
KEEP_ORIGINAL = {"LostAfter": HOUR_NS, "Reconcile": "keep_original"}


async def fail_writer_node(s, disconnect=None):
    """Back up, write some more, and silence the volume's node. Returns it and the other node."""
    for node in s.nodes:
        node.sends_heartbeats = True
    await s.create()
    await s.world.register(job("db", group={"Volumes": VOLUMES, "Disconnect": disconnect}))
    await s.runs_and_is_idle()
    await s.start(host_volumes.BACK_UP)
    await s.runs_and_is_idle()
    with pytest.raises(NomadError, match="volume move"):
        await s.start(host_volumes.RECOVER, force="true")
    old, new = sorted(s.nodes, key=lambda node: node.data is None)
    old.is_silent = True
    await s.until(lambda: old.node.allocs()[0].client_status != "running")
    return old, new


async def reconnect(old):
    await old.node.register()
    await old.node.report(*old.node.allocs())
    await old.node.heartbeat()
    old.is_silent = False


async def recovers(seed, disconnect):
    async with storage(seed, servers=3, heartbeat_min_ttl_s=5.0) as s:
        old, new = await fail_writer_node(s, disconnect)
        with pytest.raises(NomadError, match="may still be running"):
            await s.start(host_volumes.RECOVER)
        all_writes, s.writes, backup_time = s.writes, s.repository[-1], s.volume.last_backup_time
        await s.start(host_volumes.RECOVER, force="true")
        s.failures["lost"] = 0.3
        await s.runs_and_is_idle(crash_at=s.rng.randrange(12))
        assert (s.volume.node_id, s.volume.last_backup_time) == (new.node.id, backup_time)
        await reconnect(old)
        await s.until(lambda: old.copies)
        await s.runs_and_is_idle()
        assert (old.copies, old.node.wanted()) == ([all_writes], [])


@pytest.mark.parametrize(
    ("seed", "disconnect"),
    [(0, None), (1, KEEP_ORIGINAL), (2, {"LostAfter": HOUR_NS, "Replace": False})],
)
async def test_the_job_resumes_on_the_backup_and_the_old_copy_is_set_aside(seed, disconnect):
    await recovers(seed, disconnect)


async def test_control_an_old_writer_that_resumes_is_caught(monkeypatch):
    monkeypatch.setattr(table, "abandon_users", lambda *_: None)
    with pytest.raises((AssertionError, ExceptionGroup)) as caught:
        await recovers(1, KEEP_ORIGINAL)
    assert "stale data" in str(caught.getrepr())


async def test_a_node_that_returns_during_the_recovery_keeps_every_write():
    async with storage(heartbeat_min_ttl_s=5.0) as s:
        old, new = await fail_writer_node(s)
        await s.start(host_volumes.RECOVER, force="true")
        await s.until(lambda: s.volume.operation.step == "restore")
        await reconnect(old)
        await s.runs_and_is_idle()
        assert "has returned" in s.volume.operation.error
        assert (s.volume.node_id, new.data, old.copies) == (old.node.id, None, [])


async def test_a_failed_recovery_starts_nothing_and_can_be_repeated():
    async with storage(heartbeat_min_ttl_s=5.0) as s:
        _, new = await fail_writer_node(s)
        s.failures["task"] = 1
        await s.start(host_volumes.RECOVER, force="true")
        await s.until(lambda: not s.volume.is_busy)
        assert (s.volume.operation.error, new.data, new.node.allocs()) == ("disk full", None, [])
        s.failures["task"], s.writes = 0, s.repository[-1]
        await s.start(host_volumes.RECOVER, force="true")
        await s.runs_and_is_idle()


@pytest.mark.parametrize("allowed", ["n1", "n2"])
async def test_the_target_satisfies_the_constraints_of_the_job(allowed):
    async with storage() as s:
        await s.create(node_id=s.nodes[0].node.id)
        third = await s.world.node("n2")
        await third.register(attributes={**third.node.attributes, **ATTRIBUTES})
        rule = {"LTarget": "${node.unique.name}", "Operand": "regexp", "RTarget": f"n0|{allowed}"}
        await s.world.register(job("db", group={"Volumes": VOLUMES, "Constraints": [rule]}))
        assert choose_target(s.world.state, s.volume).name == allowed


def test_the_backup_of_another_volume_with_the_same_name_is_used_only_on_request():
    own, other = (VolumeBackup(id=name, time=0, volume_id=name, reason="manual") for name in "ab")
    volume = HostVolume(id="a")
    assert choose_backup(volume, [own, other], "") == own
    assert choose_backup(volume, [own, other], "b") == other
    with pytest.raises(NomadError, match="has no backups"):
        choose_backup(volume, [other], "")


async def test_the_backup_that_a_volume_was_restored_from_stays_its_own_after_a_failed_backup():
    async with storage(heartbeat_min_ttl_s=5.0) as s:
        await fail_writer_node(s)
        s.writes = s.repository[-1]
        await s.start(host_volumes.RECOVER, force="true")
        await s.runs_and_is_idle()
        source = VolumeBackup(
            id=s.volume.operation.backup_id, time=0, volume_id="deleted", reason="manual"
        )
        s.failures["task"] = 1
        await s.start(host_volumes.BACK_UP)
        await s.until(lambda: s.volume.operation.error)
        later = VolumeBackup(id="later", time=1, volume_id="deleted", reason="manual")
        assert choose_backup(s.volume, [source, later], "") == source


async def test_a_requested_node_overrides_a_constraint_that_names_the_lost_node():
    async with storage() as s:
        await s.create(constraints=[Constraint(l_target="${node.unique.name}", r_target="n0")])
        await s.start(host_volumes.BACK_UP)
        await s.until(lambda: not s.volume.is_busy)
        await s.nodes[0].node.heartbeat("down")
        assert len(await s.world.get(host_volumes.LIST_BACKUPS, s.volume.id)) == 1
        with pytest.raises(NomadError, match="choose a node with -node"):
            await s.start(host_volumes.RECOVER, force="true")
        await s.start(host_volumes.RECOVER, force="true", node_id=s.nodes[1].node.id)
        await s.until(lambda: s.volume.state == "ready")
        assert s.volume.node_id == s.nodes[1].node.id


async def test_a_force_deleted_volume_is_set_aside_and_frees_its_name(monkeypatch):
    async def unreachable(*_):
        raise IndefiniteError("no route to the node")

    monkeypatch.setattr("nomadpy.server.storage.host_volumes.endpoints.delete_on_node", unreachable)
    async with storage() as s:
        holder = s.nodes[0]
        await s.create(node_id=holder.node.id)
        await holder.node.heartbeat("down")
        await s.start(host_volumes.DELETE, force="true")
        await holder.node.register()
        await s.until(lambda: not holder.reported)
        await s.create(node_id=holder.node.id)
        assert (len(holder.copies), s.volume.state) == (1, "ready")


async def test_recovering_a_databases_volume_points_to_its_own_backups():
    async with storage(heartbeat_min_ttl_s=5.0) as s:
        items = {"id": "db-1a2b3c4d", "backup": "volume:backups"}
        request = VariableApply(op="set", path="nomad/jobs/db/postgres", items=items)
        await s.world.call(variables.APPLY, request)
        await s.create(name=items["id"])
        await s.world.until(lambda: s.world.state.node(s.volume.node_id).status == "down")
        with pytest.raises(NomadError, match="postgres restore -namespace default db NEW"):
            await s.start(host_volumes.RECOVER, force="true")


async def test_a_databases_volume_cannot_get_a_replica():
    async with storage() as s:
        items = {"id": "db-1a2b3c4d"}
        request = VariableApply(op="set", path="nomad/jobs/db/postgres", items=items)
        await s.world.call(variables.APPLY, request)
        await s.create(name=items["id"])
        enable = ReplicationWrite(id=s.volume.id, policy=ReplicationPolicy())
        with pytest.raises(NomadError, match='"db" replicates its own data'):
            await s.world.call(host_volumes.SET_REPLICATION, enable)


async def test_the_alert_for_a_lost_node_with_backups_names_the_recovery_command():
    async with storage(heartbeat_min_ttl_s=5.0) as s:
        await fail_writer_node(s)
        await s.until(lambda: alerts(s.world, "node-lost"))
        assert "cluster replace" in alerts(s.world, "node-lost")[0].next_step
