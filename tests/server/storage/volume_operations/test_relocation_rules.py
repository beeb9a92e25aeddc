"""Which replica a relocation uses and keeps, and when replication and failover wait."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.feature_state.volume_operations import volume_replicas
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_replica import (
    ReplicaGeneration,
    ReplicationPolicy,
    VolumeReplica,
)
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_operations import relocation
from nomadpy.server.storage.volume_replicas.failover import plan_failover
from nomadpy.server.storage.volume_replicas.keeper import ReplicaKeeper
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore
from tests.server.storage.volume_operations.test_replica_rules import add_node
from tests.support.server.volume_storage import storage

POLICY = ReplicationPolicy(failover_max_age=3600 * SECOND)
OLDEST, OLDER, NEWEST = (ReplicaGeneration(id=f"g{n}", epoch=0, time=n) for n in (1, 2, 3))


class TwoNodes:
    """A state with a volume on its source node, and a target node. Changes to it start no work."""

    async def create(self):
        async with storage() as s:
            await s.create()
            self.target_id = (await add_node(s, "n2")).id
            self.store = StateStore(SCHEMA)
            self.store.replace(s.world.state)
            self.volume = replace(s.volume, replication=POLICY)
        self.now_ns = self.volume.create_time + 3600 * SECOND
        attributes = self.store.snapshot().node(self.target_id).attributes
        self.update_node(self.volume.node_id, attributes=attributes)
        self.core = Mock(snapshot=self.store.snapshot)
        self.core.clock.now_ns.return_value = self.now_ns
        return self

    def update_node(self, node_id, **fields):
        with self.store.transaction(self.store.index + 1) as tx:
            tx.put(schema.NODES, node_id, replace(tx.node(node_id), **fields))

    def go_down(self, node_id, *, ago_s):
        self.update_node(node_id, status="down", status_updated_at=self.now_ns // SECOND - ago_s)

    def add_replica(self):
        row = VolumeReplica(
            namespace="default",
            volume_id=self.volume.id,
            node_id=self.target_id,
            generation=replace(NEWEST, time=self.now_ns - 600 * SECOND),
        )
        with self.store.transaction(self.store.index + 1) as tx:
            volume_replicas.put(tx, row)

    async def step(self, monkeypatch, stored, **fields):
        """Run a step of an operation that planned to use OLDER, on a node with the `stored` generations."""
        monkeypatch.setattr(relocation, "act_on_replica", AsyncMock(return_value=stored))
        monkeypatch.setattr(relocation, "create_on_node", AsyncMock())
        monkeypatch.setattr(relocation, "delete_on_node", AsyncMock())
        operation = VolumeOperation(id="op", node_id=self.target_id, generation=OLDER, **fields)
        members = [replace(self.volume, operation=operation)]
        return await relocation.Relocation(self.core, Mock(), members).step()


async def test_only_a_recovery_may_use_another_generation_than_the_planned_one(monkeypatch):
    nodes = await TwoNodes().create()
    for kind, stored, expected in [
        ("recover", [OLDER, NEWEST], OLDER),
        ("recover", [OLDEST, NEWEST], NEWEST),
        ("restore", [OLDER, NEWEST], OLDER),
    ]:
        command = await nodes.step(monkeypatch, stored, kind=kind, step="create")
        assert [change.after.generation for change in command.changes] == [expected]
    for kind, stored in [("restore", [OLDEST, NEWEST]), ("restore", []), ("recover", [])]:
        with pytest.raises(InvalidRequestError, match="no longer has generation g2"):
            await nodes.step(monkeypatch, stored, kind=kind, step="create")


async def test_a_move_records_the_newest_generation_on_its_source_as_the_replica(monkeypatch):
    nodes = await TwoNodes().create()
    for stored, expected in [([], []), ([OLDER], [OLDER]), ([OLDEST, OLDER, NEWEST], [NEWEST])]:
        command = await nodes.step(monkeypatch, stored, kind="move", step="cleanup")
        assert [row.generation for row in command.replicas] == expected


async def test_failover_respects_a_cancellation_and_waits_a_minute_after_a_failure():
    nodes = await TwoNodes().create()
    nodes.add_replica()
    nodes.go_down(nodes.volume.node_id, ago_s=300)

    def reason(last):
        members = [replace(nodes.volume, operation=last)]
        return plan_failover(nodes.store.snapshot(), members, nodes.now_ns)

    # The check for writers comes last, so its reason shows that nothing else is in the way.
    unhindered = reason(None)
    assert "cannot confirm that nothing uses the volume" in unhindered
    for kind, error, ago_s, expected in [
        ("recover", "canceled", 200, "the recovery was canceled"),
        ("recover", "canceled", 400, unhindered),
        ("recover", "no space", 59, "the last recovery failed: no space"),
        ("recover", "no space", 60, unhindered),
        ("recover", "", 1, unhindered),
        ("backup", "canceled", 1, unhindered),
    ]:
        end_time = nodes.now_ns - ago_s * SECOND
        last = VolumeOperation(id="op", kind=kind, step="", error=error, end_time=end_time)
        assert reason(last) == expected


async def test_a_volume_is_copied_only_to_a_node_that_is_up():
    nodes = await TwoNodes().create()
    nodes.add_replica()

    def has_work():
        state, keeper = nodes.store.snapshot(), ReplicaKeeper(nodes.core, Mock())
        return bool(list(keeper._replication(state, [nodes.volume], VolumeSets(state))))

    assert has_work()
    # It is still the chosen node after a short outage. After a long one, there is none.
    for ago_s in (10, 1000):
        nodes.go_down(nodes.target_id, ago_s=ago_s)
        assert not has_work()
