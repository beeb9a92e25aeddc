"""Where a replica goes, and what the servers request and report about point-in-time backups."""

import pytest

from nomadpy.daemon.gauges.alerts import _replica_age_s
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.volume_operations import volume_replicas
from nomadpy.feature_state.volume_operations.commands import VolumeReplicasWrite
from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeTaskReply
from nomadpy.models.jobs.constraint import Constraint
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_replica import (
    RSYNC_ATTRIBUTE,
    USED_MB_ATTRIBUTE,
    ReplicaGeneration,
    ReplicationPolicy,
    VolumeReplica,
)
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime.units import SECOND
from nomadpy.server.storage.volume_replicas.placement import choose_node
from nomadpy.state.engine.store import StateStore
from tests.support.server.alert_world import alerts
from tests.support.server.server_world import job
from tests.support.server.volume_storage import ATTRIBUTES, WRITER, StorageNode, storage

ELSEWHERE = {"datacenter": "dc9"}


async def add_node(s, name, attributes=None, **fields):
    node = await s.world.node(name)
    attributes = {**node.node.attributes, **ATTRIBUTES, RSYNC_ATTRIBUTE: "3", **(attributes or {})}
    await node.register(attributes=attributes, **fields)
    return node


@pytest.mark.parametrize(
    ("a", "b", "expected"),
    [
        (ELSEWHERE, {}, "n2"),
        ({}, {"meta": {"zone": "2"}}, "n3"),
        (ELSEWHERE | {"node_pool": "other"}, {}, "n3"),
        (ELSEWHERE | {"attributes": {USED_MB_ATTRIBUTE: "999999999"}}, {}, "n3"),
        ({"node_pool": "other"}, {"node_pool": "other"}, None),
    ],
)
async def test_a_replica_stays_in_the_pool_needs_space_and_prefers_another_zone(a, b, expected):
    async with storage() as s:
        pinned = [Constraint(l_target="${node.unique.name}", r_target="n0")]
        await s.create(replication=ReplicationPolicy(), constraints=pinned)
        await add_node(s, "n2", **a)
        await add_node(s, "n3", **b)
        node = choose_node(s.world.state, [s.volume], 0)
        assert (node and node.name) == expected


async def stack_volumes(s, count):
    """Return volumes on the first node, each used by another service of one stack."""
    for number in range(count):
        name = f"v{number}"
        volume = HostVolume(
            name=name,
            plugin_id="mkdir",
            requested_capabilities=[WRITER],
            node_id=s.nodes[0].node.id,
            replication=ReplicationPolicy(),
        )
        await s.world.call(host_volumes.CREATE, calls.HostVolumeWrite(volume=volume))
        requests = {name: {"Name": name, "Type": "host", "Source": name}}
        await s.world.register(
            job(name, group={"Volumes": requests}) | {"Meta": {STACK_KEY: "shop"}}
        )
    return sorted(s.world.state.host_volumes(), key=lambda volume: volume.name)


def targets(state, volumes):
    return [choose_node(state, [volume], 0).name for volume in volumes]


async def test_a_stacks_new_replicas_go_to_one_node():
    async with storage() as s:
        for number in range(2, 8):
            await add_node(s, f"n{number}")
        volumes = await stack_volumes(s, 6)
        assert len(set(targets(s.world.state, volumes))) == 1


async def test_a_stacks_scattered_replicas_join_unless_no_node_takes_them_all():
    async with storage() as s:
        n2, n3 = await add_node(s, "n2"), await add_node(s, "n3")
        rows, uploads = volumes = await stack_volumes(s, 2)
        store = StateStore(SCHEMA)
        store.replace(s.world.state)

    def add_replica(volume, node, time=0, **fields):
        generation = ReplicaGeneration(id="g", epoch=0, time=time) if time else None
        row = VolumeReplica(
            namespace="default",
            volume_id=volume.id,
            node_id=node.id,
            generation=generation,
            **fields,
        )
        with store.transaction(store.index + 1) as tx:
            volume_replicas.put(tx, row)

    add_replica(rows, n2, 2)
    add_replica(uploads, n3, 1)
    assert targets(store.snapshot(), volumes) == ["n2", "n2"]
    add_replica(uploads, n2, problem="space")
    assert targets(store.snapshot(), volumes) == ["n3", "n3"]
    add_replica(rows, n3, problem="space")
    assert targets(store.snapshot(), volumes) == ["n2", "n3"]


async def test_the_age_metric_counts_only_a_replica_on_a_node_that_is_up():
    async with storage() as s:
        await s.create(replication=ReplicationPolicy())
        holder, now_ns = await add_node(s, "n2"), s.volume.create_time + 100 * SECOND
        generation = ReplicaGeneration(id="g", epoch=0, time=now_ns - 40 * SECOND)
        row = VolumeReplica(
            namespace="default", volume_id=s.volume.id, node_id=holder.id, generation=generation
        )
        await s.world.leader.server.core.propose(VolumeReplicasWrite(added=[row]))
        assert _replica_age_s(s.world.state, s.volume, now_ns) == 40
        await holder.heartbeat("down")
        assert _replica_age_s(s.world.state, s.volume, now_ns) == 100


async def test_an_inconsistent_backup_raises_an_alert_until_a_consistent_one_follows(monkeypatch):
    causes = ["", "the pause reached its limit"]
    monkeypatch.setattr(
        StorageNode,
        "run",
        lambda *_: VolumeTaskReply(done=True, backup_id="1", inconsistent=causes.pop()),
    )
    async with storage() as s:
        await s.create()
        await s.start(host_volumes.BACK_UP)
        await s.until(lambda: alerts(s.world, "volume-backup-inconsistent"))
        assert "before-backup" in alerts(s.world, "volume-backup-inconsistent")[0].next_step
        await s.start(host_volumes.BACK_UP)
        await s.until(lambda: not alerts(s.world, "volume-backup-inconsistent"))
