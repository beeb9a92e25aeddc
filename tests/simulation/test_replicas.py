"""Replicated volumes with real servers and agents, in virtual time. The scenario checks its invariants throughout."""

import asyncio

import msgspec
import pytest

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models import calls
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.calls.diagnostics import NodeFaultNotice
from nomadpy.models.calls.volume_replicas import ReplicationWrite
from nomadpy.models.faults import NodeFault
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.models.nodes.volume_replica import MIN_INTERVAL, ReplicationPolicy, ReplicationStatus
from nomadpy.rpc.methods import host_volumes, nodes
from nomadpy.rpc.methods.faults import ANNOUNCE
from nomadpy.runtime.errors import NomadError
from nomadpy.server.storage.volume_operations import relocation
from nomadpy.server.storage.volume_replicas import failover, placement
from nomadpy.simulator.invariants import ViolationError
from nomadpy.simulator.real_agents.faults import AgentFaults
from nomadpy.simulator.replicas.scenario import FAILOVER, ReplicatedDatabase, run_replica_seed
from nomadpy.state.engine.table import values
from tests.support import selection
from tests.support.server.alert_world import silence

pytestmark = pytest.mark.slow

EVERY_MINUTE = ReplicationPolicy(interval=MIN_INTERVAL)
OFF = ReplicationPolicy(enabled=False)


def database(policy=EVERY_MINUTE, clients=2):
    return ReplicatedDatabase(1, 1, clients).running(policy)


async def start(db, method, index=0, **flags):
    await db.call(method, calls.Write(id=db.volumes[index].id, flags=flags))


async def status(db):
    answer = await db.call(host_volumes.GET_REPLICATION, calls.Read(id=db.volumes[0].id))
    return msgspec.json.decode(answer.body, type=ReplicationStatus)


async def configure(db, policy):
    await db.call(
        host_volumes.SET_REPLICATION, ReplicationWrite(id=db.volumes[0].id, policy=policy)
    )


async def alert(db, kind):
    def find():
        return [row for row in values(db.state.rows(ALERTS)) if row.kind == kind]

    await db.until(find, kind)
    return find()[0]


async def power_off(db, host):
    await host.crash(power=True)
    await db.until(lambda: db.state.node(host.node_id).status == "down", "the node to be down")


@pytest.mark.long
@pytest.mark.parametrize("seed", selection.seeds(20))
def test_there_is_one_writer_and_the_newest_whole_copy_is_never_deleted(seed):
    assert run_replica_seed(seed).violation == ""


async def fail_over_during_a_partition():
    async with database(FAILOVER) as db:
        old, new = db.disks.hosts
        await db.until_protected()
        assert (await status(db)).failover_blocker == ""
        db.cluster.network.partition([old.name], [new.name, db.cluster.servers[0].name])
        await db.until(lambda: db.losses, "the failover")
        assert "are lost" in (await alert(db, "volume-failed-over")).cause
        db.cluster.network.heal()
        await db.until_protected()
        assert len(old.set_aside) == 2
        await configure(db, EVERY_MINUTE)
        await db.until(lambda: lease_s(db.state.alloc(new.running[0])) is None, "fencing to end")


async def test_failover_fences_the_old_writer_and_keeps_its_copy():
    await fail_over_during_a_partition()


async def test_control_a_failover_that_does_not_wait_for_the_lease_is_caught(monkeypatch):
    monkeypatch.setattr(failover, "writer_risk", lambda *_: "")
    monkeypatch.setattr("nomadpy.server.workloads.fencing.rules.blocking_lease", lambda *_: None)
    with pytest.raises(ViolationError, match="two writers"):
        await fail_over_during_a_partition()


async def cancel_a_recovery_after_its_promotion():
    async with database() as db:
        old, new = db.disks.hosts
        await db.until_protected()
        await power_off(db, old)
        old.held.clear()
        with pytest.raises(NomadError, match="may still be running"):
            await start(db, host_volumes.RECOVER)
        await start(db, host_volumes.RECOVER, force="true")
        await db.until(lambda: len(new.replicas) < 2, "the promotion")
        await start(db, host_volumes.CANCEL)
        await db.until(lambda: not db.volumes[0].is_busy, "the cleanup")
        await start(db, host_volumes.RECOVER, force="true")
        await start(db, host_volumes.RECOVER, 1, force="true")
        await db.until_writing()
        assert (db.losses, (await status(db)).state) == (1, "no-node")


async def test_a_canceled_recovery_keeps_the_only_copy_and_can_be_repeated():
    await cancel_a_recovery_after_its_promotion()


async def test_control_a_cleanup_that_deletes_the_promoted_replica_is_caught(monkeypatch):
    act = relocation.act_on_replica

    def without_withdrawal(router, node_id, volume, action, *rest):
        return act(router, node_id, volume, action.replace("withdraw", "list"), *rest)

    monkeypatch.setattr(relocation, "act_on_replica", without_withdrawal)
    with pytest.raises(ViolationError, match="newest whole copy"):
        await cancel_a_recovery_after_its_promotion()


async def test_a_replica_that_is_too_old_raises_an_alert_and_prevents_failover():
    policy = ReplicationPolicy(interval=MIN_INTERVAL, failover_max_age=3 * MIN_INTERVAL)
    async with database(policy) as db:
        old, new = db.disks.hosts
        await db.until_protected()
        new.is_full = True
        assert "Free up disk space" in (await alert(db, "volume-replica-behind")).next_step
        await power_off(db, old)
        await asyncio.sleep(90)
        assert "exceeds the limit" in (await status(db)).failover_blocker
        assert db.volumes[0].operation is None


async def test_a_lost_replica_is_rebuilt_and_its_node_deletes_it_on_returning(monkeypatch):
    monkeypatch.setattr(placement, "REBUILD_AFTER_S", 20)
    async with database(None, clients=3) as db:
        await configure(db, EVERY_MINUTE)
        await db.until_protected()
        (holder,) = (host for host in db.disks.hosts if host.replicas)
        await power_off(db, holder)
        assert (await status(db)).time == 0
        await db.until_protected()
        await db.delete()
        holder.start()
        await db.until(db.is_clean, "the deletion")
        assert holder.set_aside == []


@pytest.mark.parametrize("policy", [OFF, EVERY_MINUTE])
async def test_a_services_volumes_move_together_without_a_repository(policy):
    async with database(policy) as db:
        old, new = db.disks.hosts
        for index in (0, 1):
            await start(db, host_volumes.MOVE, index, node_id=new.node_id)
            await db.until_writing()
            assert (len(new.held), old.held, len(old.replicas)) == (
                2,
                {},
                2 if policy.enabled else 0,
            )
        assert (db.losses, db.volumes[0].last_backup_time) == (0, 0)


async def test_the_service_resumes_on_the_source_if_the_target_of_a_move_dies():
    async with database(OFF) as db:
        old, new = db.disks.hosts
        await start(db, host_volumes.MOVE)
        await db.until(lambda: db.volumes[0].operation.step == "final-backup", "the final copy")
        await new.crash(power=True)
        await db.until_writing()
        assert (db.losses, len(old.running)) == (0, 1)


async def test_going_back_to_a_generation_sets_the_current_files_aside():
    async with database() as db:
        old, new = db.disks.hosts
        await db.until_protected()
        await start(
            db, host_volumes.RESTORE, replica=new.replicas[db.volumes[0].id].generation.id[:8]
        )
        await db.until_protected()
        assert (db.losses, len(old.set_aside), len(new.running)) == (1, 2, 1)


async def test_a_volume_that_needs_a_long_pause_is_copied_less_often():
    async with database() as db:
        assert (await status(db)).state == "pending"
        db.disks.hosts[0].pause_s = 3.0
        await db.until_protected()
        result = await status(db)
        assert (result.interval, "XFS" in result.remedy) == (3 * MIN_INTERVAL, True)


async def test_turning_replication_off_deletes_the_replica():
    async with database(None) as db:
        await configure(db, EVERY_MINUTE)
        await db.until_protected()
        db.disks.deleted.add(db.volumes[0].id)
        await configure(db, ReplicationPolicy(enabled=False))
        await db.until(
            lambda: list(db.disks.hosts[1].replicas) == [db.volumes[1].id], "the deletion"
        )


async def test_a_drain_moves_a_replica_without_leaving_the_volume_unprotected():
    async with database(None, clients=3) as db:
        await configure(db, EVERY_MINUTE)
        await db.until_protected()
        (holder,) = (host for host in db.disks.hosts if host.replicas)
        await db.call(nodes.DRAIN, calls.NodeDrainWrite(node_id=holder.node_id, spec=DrainSpec()))
        await db.until(lambda: not holder.replicas, "the replica to leave")
        assert (await status(db)).state == "current"


async def test_a_replica_that_a_restored_snapshot_does_not_know_can_be_recovered():
    async with database(None) as db:
        snapshots = AgentFaults(db.cluster, db.disks.entropy)
        await snapshots._save()
        await configure(db, EVERY_MINUTE)
        await db.until_protected()
        await power_off(db, db.disks.hosts[0])
        await snapshots._restore()
        assert db.volumes[0].replication != EVERY_MINUTE
        await db.until(lambda: db.volumes[0].state == "unavailable", "the volume to be lost again")
        await asyncio.sleep(20)
        await start(db, host_volumes.RECOVER, force="true")
        await db.until_writing()


async def test_failover_waits_until_an_announced_restart_is_overdue():
    async with database(FAILOVER) as db:
        old = db.disks.hosts[0]
        await db.until_protected()
        await silence(db, f"host/{old.name}", 150, kind="restart")
        await old.crash(power=True)
        await asyncio.sleep(120)
        assert "announced a restart" in (await status(db)).failover_blocker
        await db.until(lambda: db.losses, "the failover")


@pytest.mark.parametrize("blocker", ["a fault was injected", "a resilience test"])
async def test_failover_waits_until_a_test_is_over(blocker):
    async with database(FAILOVER) as db:
        old = db.disks.hosts[0]
        await db.until_protected()
        if "fault" in blocker:
            fault = NodeFault(id="f", node=old.name, fault="partition", duration=90 * 10**9)
            await db.call(ANNOUNCE, NodeFaultNotice(fault=fault))
        else:
            await silence(db, "job/db", 150, "default", kind="fault")
        await old.crash(power=True)
        await asyncio.sleep(120)
        assert blocker in (await status(db)).failover_blocker
        assert not db.losses
        await db.until(lambda: db.losses, "the failover")
