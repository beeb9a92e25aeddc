"""Simulated servers start from a rewritten snapshot."""

import asyncio
import contextlib
import io

import pytest

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.calls import Write
from nomadpy.models.cluster.settings import (
    REHEARSAL,
    RESTORE_HOLD,
    ClusterSettingsChange,
    SettingsWrite,
)
from nomadpy.models.network.ingress import FLOATING_ATTRIBUTE
from nomadpy.models.nodes.volume_backup import BackupPolicy
from nomadpy.restore.plan import parts_of
from nomadpy.restore.rewrite import for_new_hosts
from nomadpy.rpc.methods import cluster_settings, host_volumes
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.networking.ingress.node_roles import floating_peers
from nomadpy.server.workloads.garbage_collection.collector import collect
from nomadpy.state.persistence import archive, persist
from nomadpy.state.tables.restore_mode import is_rehearsal
from tests.server.cluster.snapshots.test_snapshots import restore, save
from tests.support.server.alert_world import Outbox, obey
from tests.support.server.server_world import job, running
from tests.support.server.volume_storage import ATTRIBUTES, Storage, StorageNode, storage

VOLUMES = {"v": {"Name": "v", "Type": "host", "Source": "data", "Sticky": True}}
NEVER_REPLACED = {"LostAfter": 3600 * 10**9, "Replace": False}
EVERY_MINUTE = {"Enabled": True, "Spec": "* * * * *", "SpecType": "cron"}


class Receiver:
    address = "alerts.example"


def rewritten(world, *, rehearsal=False):
    ca, now_ns = (
        RootKey(key_id="copy") if rehearsal else None,
        world.leader.server.core.clock.now_ns(),
    )
    state, file = (
        for_new_hosts(
            world.state, now_ns=now_ns, entropy=SeededEntropy("restore"), rehearsal_ca=ca
        ),
        io.BytesIO(),
    )
    archive.write(file, archive.Meta(id="test", index=state.index, term=1), persist.write(state))
    return file.getvalue()


async def change(world, **fields):
    await world.call(cluster_settings.UPDATE, SettingsWrite(change=ClusterSettingsChange(**fields)))


@contextlib.asynccontextmanager
async def restored_storage(*, rehearsal=False):
    """Yield a new node's storage, once the servers have only the state of a cluster that had a writer and a channel."""
    async with running() as unused:
        empty = await save(unused)
    async with storage() as old:
        world, outbox = old.world, Outbox(old.world, Receiver)
        await old.create(backup=BackupPolicy(schedule="* * * * *"))
        await world.register(job("db", group={"Volumes": VOLUMES, "Disconnect": NEVER_REPLACED}))
        await outbox.add_channel(type="heartbeat")
        await old.until(lambda: any(old.repository) and old.volume.is_busy)
        for snapshot in (empty, rewritten(world, rehearsal=rehearsal)):
            await restore(world, snapshot)
        outbox.deliveries.clear()
        new, node = Storage(world, 0), await world.node("n9")
        new.repository, new.writes = list(old.repository), old.repository[-1]
        floating = {FLOATING_ATTRIBUTE: "192.0.2.9 standby via 192.0.2.1"}
        await node.register(attributes=node.node.attributes | ATTRIBUTES | floating)
        new.nodes.append(StorageNode(node, new.repository, new.rng, new.failures))
        async with node.attached(new.nodes[0].dispatcher, world.servers[0].address):
            yield new, outbox


async def recover(new):
    await new.start(host_volumes.RECOVER, force="true", backup=str(len(new.repository) - 1))
    await new.until(lambda: new.volume.state == "ready")


async def test_a_job_waits_for_its_volume_even_after_the_hold_ends():
    async with restored_storage() as (new, outbox):
        await asyncio.sleep(70)
        assert not outbox.deliveries
        await change(new.world, unset=[RESTORE_HOLD])
        await asyncio.sleep(70)
        assert not new.nodes[0].node.allocs()
        backups = len(new.repository)
        await recover(new)
        await new.runs_and_is_idle()
        await new.until(lambda: len(new.repository) > backups)
        assert outbox.deliveries
        assert floating_peers(new.world.state)


async def test_a_rehearsal_has_no_effect_outside_and_keeps_its_stopped_jobs():
    async with restored_storage(rehearsal=True) as (new, outbox):
        world, backups = new.world, list(new.repository)
        await recover(new)
        await change(world, unset=[RESTORE_HOLD])
        await asyncio.sleep(130)
        assert (outbox.deliveries, new.repository, floating_peers(world.state)) == ([], backups, [])
        assert not new.nodes[0].node.allocs()
        assert not collect(world.state, world.leader.server.settings, now_ns=0, force=True).jobs
        assert "ingress-certificates" in {
            loop.name for loop in world.leader.server.duties.loops() if not loop.running
        }
        target = await world.node("n8")
        await target.register(attributes=target.node.attributes | ATTRIBUTES)
        for method in (host_volumes.BACK_UP, host_volumes.MOVE, host_volumes.DELETE_BACKUP):
            with pytest.raises(NomadError, match="is a rehearsal"):
                await world.call(method, Write(id=new.volume.id, flags={"backup": "0"}))
        for fields in (
            {"unset": [REHEARSAL]},
            {"unset": ["restore"]},
            {"set": {RESTORE_HOLD: "1"}},
        ):
            with pytest.raises(NomadError, match="not a cluster-wide setting"):
                await change(world, **fields)
        await world.register(job("db", group={"Volumes": VOLUMES}))
        await new.runs_and_is_idle()


async def test_an_external_duty_never_sees_a_rehearsals_state():
    """The first server already leads an empty cluster when it loads the snapshot."""

    class Sender(Duty):
        name = "sender"
        is_external = True

        def changed(self, _):
            wake.set()

        async def run(self):
            while await wake.wait():
                wake.clear()
                seen.append(is_rehearsal(world.state))

    wake, seen = asyncio.Event(), []
    async with running() as world:
        world.leader.server.duties.add(Sender())
        await restore(world, await save(world))
        await asyncio.sleep(5)
        await restore(world, rewritten(world, rehearsal=True))
        await asyncio.sleep(5)
        assert is_rehearsal(world.state)
    assert set(seen) == {False}


@pytest.mark.slow
async def test_the_hold_survives_an_election_and_finished_jobs_do_not_run_again():
    async with running(3) as world:
        old = await world.node("n0")
        await world.register(job("migration", Type="batch", Update=None))
        await world.settled()
        await old.report(*old.allocs(), status="complete")
        for name in ("service", "batch", "system"):
            await world.register(job(name, Type=name, Update=None))
        await world.register(job("cron", Type="batch", Update=None, Periodic=EVERY_MINUTE))
        await world.settled()
        await old.obey()
        await restore(world, rewritten(world))
        new, leader = await world.node("n9"), world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=leader)
        await asyncio.sleep(65)
        assert [node.id for node in world.state.nodes()] == [new.id]
        assert not new.allocs()
        assert not world.state.jobs_by_parent("default", "cron")

        await change(world, unset=[RESTORE_HOLD])
        await asyncio.sleep(5)
        assert {alloc.job_id.partition("/")[0] for alloc in new.wanted()} == {
            "service",
            "batch",
            "system",
            "cron",
        }
        assert world.state.job("default", "service").version == 0


async def test_services_start_in_the_order_of_their_dependencies():
    async with running() as world:
        old = await world.node("n0")
        await world.register(job("db"))
        await world.register(job("web", DependsOn=[{"Job": "db"}]))
        await obey([old], 5)
        assert len(old.wanted()) == 2
        await restore(world, rewritten(world))
        new = await world.node("n9")
        await change(world, unset=[RESTORE_HOLD])
        await asyncio.sleep(5)
        assert [alloc.job_id for alloc in new.wanted()] == ["db"]
        await obey([new], 5)
        assert len(new.wanted()) == 2


async def test_a_snapshot_neither_ends_a_rehearsal_nor_turns_a_cluster_into_one():
    async with running() as world:
        await world.register(job("web"))
        original, copy = await save(world), rewritten(world, rehearsal=True)
        with pytest.raises(NomadError, match="from a rehearsal"):
            await restore(world, copy)
    async with running() as world:
        await restore(world, copy)
        with pytest.raises(NomadError, match="act as the original"):
            await restore(world, original)


@pytest.mark.parametrize(
    ("config", "is_stopped"),
    [
        ({"volumes": ["/srv/shop:/data"]}, True),
        ({"mount": [{"type": "volume", "source": "shop", "target": "/data"}]}, True),
        (
            {
                "volumes": [
                    "/srv/shop:/data:ro",
                    "local/x:/x",
                    "/var/run/docker.sock:/var/run/docker.sock",
                ]
            },
            False,
        ),
    ],
)
async def test_a_job_whose_data_was_only_on_its_host_stays_stopped(config, is_stopped):
    async with running() as world:
        task = {"Name": "db", "Driver": "docker", "Config": {"image": "db", **config}}
        await world.register(job("db", group={"Tasks": [task]}))
        *_, part = parts_of(world.state, 0)
        await restore(world, rewritten(world))
        assert (world.state.job("default", "db").stop, bool(part.note)) == (is_stopped, is_stopped)
