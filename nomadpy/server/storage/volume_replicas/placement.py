"""Choose the node that stores the replicas of a set of volumes, and decide which replicas to delete. Pure."""

import hashlib
from collections.abc import Sequence

from nomadpy.feature_state.volume_operations.volume_replicas import (
    replica_on,
    replicas_of,
    stored_bytes,
)
from nomadpy.models.nodes.host_volume import PLUGIN_ATTRIBUTE, HostVolume
from nomadpy.models.nodes.node import Node, is_drained, is_rebooting
from nomadpy.models.nodes.volume_conflict import conflict_of
from nomadpy.models.nodes.volume_replica import VolumeReplica
from nomadpy.models.nodes.volume_usage import used_bytes
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.scheduler.placement.feasibility import failed_constraint
from nomadpy.server.storage.host_volumes.rules import free_bytes, name_conflict, replica_problem
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_operations.targets import Obstacles
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import REVOCATIONS
from nomadpy.state.tables.host_volumes import is_reachable
from nomadpy.state.tables.restarts import is_restarting

REBUILD_AFTER_S = 300
"""How long a replica's node may be down. A reboot should not cost a full copy."""
_MAX_NODES = 3
"""The failure may be the source's, and then trying every node would leave a partial copy on each."""
_MAX_FAILURES = 4
_AWS_ZONE = "platform.aws.placement.availability-zone"

_Rows = dict[str, list[VolumeReplica]]
"""Replicas by node ID."""


def choose_node(
    snapshot: Snapshot, members: Sequence[HostVolume], now_ns: int, sets: VolumeSets | None = None
) -> Node | None:
    """Return the node to copy to: the current one while it works, and otherwise the best new one.

    The volumes that a stack has on one node share a target if any node can take them all. Otherwise, losing that target
    too would send only some of them back to a backup. sets: those of this snapshot, if the caller has them.
    """
    together = (sets or VolumeSets(snapshot)).replicated_with(members)
    if len(together) > len(members) and (shared := _working_node(snapshot, together, now_ns)):
        return shared
    if node := _working_node(snapshot, members, now_ns):
        return node
    rows = _rows_by_node(snapshot, members)
    holders = _holders(snapshot, members, rows, now_ns)
    return min(holders, key=lambda node: rows[node.id][0].attempt_time, default=None)


def _working_node(snapshot: Snapshot, members: Sequence[HostVolume], now_ns: int) -> Node | None:
    """Return the best node on which copies of all these volumes succeed, or have not been tried."""
    rows = _rows_by_node(snapshot, members)
    holders = _holders(snapshot, members, rows, now_ns)

    def works(node: Node) -> bool:
        if _is_leaving(node) or any(map(_is_failing, rows[node.id])):
            return False
        return len(rows[node.id]) == len(members) or _has_room(snapshot, members, node)

    def preference(node: Node) -> tuple[bool, int, int, str]:
        times = [row.time for row in rows[node.id] if row.time]
        return node.status == "ready", len(times), max(times, default=0), node.id

    if working := list(filter(works, holders)):
        return max(working, key=preference)
    return _best_new_node(snapshot, members, set(rows)) if len(holders) < _MAX_NODES else None


def _rows_by_node(snapshot: Snapshot, members: Sequence[HostVolume]) -> _Rows:
    rows: _Rows = {}
    for member in members:
        for row in replicas_of(snapshot, member.id):
            rows.setdefault(row.node_id, []).append(row)
    return rows


def _holders(
    snapshot: Snapshot, members: Sequence[HostVolume], rows: _Rows, now_ns: int
) -> list[Node]:
    return [
        node
        for node in filter(None, map(snapshot.node, rows))
        if not _mismatch(snapshot, members, node)
        and not _is_lost(snapshot, node, rows[node.id], now_ns)
    ]


def why_no_node(snapshot: Snapshot, members: Sequence[HostVolume]) -> str:
    """Explain why `choose_node` found nothing. Returns "" if the volumes' pool has no other node."""
    nodes = snapshot.nodes_by_pool(members[0].node_pool or "default")
    others = [node for node in nodes if node.id != members[0].node_id]
    return "; ".join(f"{node.name}: {_rejection(snapshot, members, node)}" for node in others[:3])


def surplus(snapshot: Snapshot, volume: HostVolume, target_id: str) -> list[VolumeReplica]:
    """Return the replicas to delete. One goes only while the volume is intact, and after a newer copy has succeeded."""
    if not is_intact(snapshot, volume):
        return []
    if not volume.is_replicated:
        # Nobody has asked to delete a complete replica that turns up for a volume without a policy, as after a
        # snapshot restore.
        return [
            row
            for row in replicas_of(snapshot, volume.id)
            if volume.replication or not row.generation or _is_from_move(volume, row)
        ]
    kept, node = replica_on(snapshot, volume.id, target_id), snapshot.node(target_id)
    # The epoch orders the copies, because their times come from different clocks.
    if not (kept and kept.generation and kept.epoch == volume.epoch) or kept.error:
        return []
    if node is None or node.status != "ready" or _is_leaving(node):
        return []
    return [
        row
        for row in replicas_of(snapshot, volume.id)
        if row != kept and (row.epoch, row.time) <= (kept.epoch, kept.time)
    ]


def is_intact(snapshot: Snapshot, volume: HostVolume) -> bool:
    """Whether the volume's node is up and has its complete, current data."""
    node = snapshot.node(volume.node_id)
    return (
        node is not None
        and node.status == "ready"
        and is_reachable(node, volume)
        and not (volume.is_withheld or volume.is_being_replaced)
        and conflict_of(node, volume.id) is None
    )


def _is_from_move(volume: HostVolume, row: VolumeReplica) -> bool:
    return volume.operation is not None and volume.operation.node_id == row.node_id


def _is_lost(snapshot: Snapshot, node: Node, rows: list[VolumeReplica], now_ns: int) -> bool:
    is_overdue = now_ns // SECOND - node.status_updated_at > REBUILD_AFTER_S
    return node.status != "ready" and (
        (is_overdue and not is_restarting(snapshot, node.name, now_ns))
        or not any(row.generation for row in rows)
        or snapshot.rows(REVOCATIONS).get(node.id) is not None
    )


def _is_leaving(node: Node) -> bool:
    return is_drained(node) and not is_rebooting(node)


def _is_failing(row: VolumeReplica) -> bool:
    return row.problem == "space" or (row.problem == "other" and row.failures >= _MAX_FAILURES)


def _mismatch(snapshot: Snapshot, members: Sequence[HostVolume], node: Node) -> str:
    """Return why the volumes could never be recovered on a node, or ""."""
    for member in members:
        if node.id == member.node_id:
            return "the volume itself is there"
        if (node.node_pool or "default") != (member.node_pool or "default"):
            return "it is in another node pool"
        if PLUGIN_ATTRIBUTE.format(member.plugin_id) not in (node.attributes or {}):
            return f'it has no host volume plugin "{member.plugin_id}"'
        if (row := replica_on(snapshot, member.id, node.id)) and row.retired:
            return "it is still deleting an earlier replica"
        if problem := name_conflict(snapshot, member, node):
            return problem
    return replica_problem(node)


def _rejection(snapshot: Snapshot, members: Sequence[HostVolume], node: Node) -> str:
    if node.status != "ready":
        return f"it is {node.status}"
    if problem := _mismatch(snapshot, members, node) or not_ready(node).replace("node", "it", 1):
        return problem
    return "" if _has_room(snapshot, members, node) else "it has too little disk space"


def _has_room(snapshot: Snapshot, members: Sequence[HostVolume], node: Node) -> bool:
    needed = sum(used_bytes(snapshot.node(member.node_id), member.id) for member in members)
    unreserved = sum(volume.excess_bytes for volume in snapshot.host_volumes_by_node(node.id))
    return needed + unreserved <= free_bytes(snapshot, node, {member.id for member in members})


def _best_new_node(
    snapshot: Snapshot, members: Sequence[HostVolume], tried: set[str]
) -> Node | None:
    first = members[0]
    candidates = [
        node
        for node in snapshot.nodes_by_pool(first.node_pool or "default")
        if node.id not in tried and not _rejection(snapshot, members, node)
    ]
    if not candidates:
        return None
    source = snapshot.node(first.node_id)
    obstacles = [Obstacles(snapshot, member) for member in members]

    def rank(node: Node) -> tuple[bool, bool, bool, int, bytes]:
        # A constraint often pins a database to its host, which must not leave it without a copy.
        return (
            any(failed_constraint(tuple(member.constraints or ()), node) for member in members),
            any(estimate.on(node) for estimate in obstacles),
            source is not None and _zone(node) == _zone(source),
            stored_bytes(snapshot, node) >> 30,
            hashlib.sha256(f"{first.id}/{node.id}".encode()).digest(),
        )

    return min(candidates, key=rank)


def _zone(node: Node) -> tuple[str, ...]:
    return (
        node.datacenter,
        (node.meta or {}).get("zone", ""),
        (node.attributes or {}).get(_AWS_ZONE, ""),
    )
