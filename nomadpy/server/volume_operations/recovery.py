"""Decide whether a volume may be recovered, and from which backup. Pure."""

from __future__ import annotations

from nomadpy.backups.selection import preferred
from nomadpy.fsm.formats import needs_finalization
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.host_volume import PENDING, HostVolume
from nomadpy.models.nodes.volume_backup import RECOVERY_FORMAT, VolumeBackup
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.runtime.units import duration_in_words
from nomadpy.server.fencing.rules import fence_of
from nomadpy.server.host_volumes.rules import check_idle
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import LEASES
from nomadpy.state.tables.host_volumes import in_use, is_reachable, users_of, uses
from nomadpy.state.tables.volume_replicas import replicas_of


def check_recoverable(snapshot: Snapshot, volume: HostVolume) -> None:
    """Raise InvalidRequestError or ConflictError unless the volume's node, or its directory there, is lost."""
    if (current := snapshot.log_format()) < RECOVERY_FORMAT:
        raise InvalidRequestError(needs_finalization("volume recovery", RECOVERY_FORMAT, current))
    if volume.deleting or volume.state == PENDING:
        raise ConflictError("the volume is being created or deleted")
    if not volume.plugin_id:
        raise InvalidRequestError(
            "a registered volume has no plugin to create it on another node; stop its jobs, "
            "register a volume with the same name, and run `nomadpy volume backup restore`"
        )
    node = snapshot.node(volume.node_id)
    if node is not None and is_reachable(node, volume):
        raise ConflictError(
            f"node {node.name} is {node.status} and has the volume, so `nomadpy volume move` can "
            f"relocate it without losing data. If the host has failed, run `nomadpy node lost {node.id[:8]}` first"
        )
    if node is not None and node.status == "ready" and (users := users_of(snapshot, volume)):
        raise in_use(volume, users)
    # A backup or restore only waits for the lost node, so the recovery replaces it.
    if volume.operation is not None and volume.operation.node_id:
        check_idle(volume)


def writer_risk(snapshot: Snapshot, volume: HostVolume) -> str:
    """Return why something may still be writing to the lost volume, or "" if nothing can be."""
    node = snapshot.node(volume.node_id)
    if node is not None and node.status == "ready":
        return ""
    name = node.name if node is not None else volume.node_id[:8]
    allocs = [
        alloc
        for alloc in snapshot.allocs_by_node(volume.node_id)
        if alloc.namespace == volume.namespace and uses(alloc, volume)
    ]
    if not allocs:
        # Lost allocations are garbage collected, so their absence proves nothing.
        return f"the servers cannot confirm that nothing uses the volume on node {name}"
    for alloc in allocs:
        fence = fence_of(snapshot, alloc)
        risk = (
            f'allocation {alloc.id[:8]} of job "{alloc.job_id}" may still be running on node {name}'
        )
        if fence.state == "unfenced":
            return risk
        # An expired lease suffices: a node that reconnects to acquire it again also cancels the recovery.
        if (
            (lease := snapshot.rows(LEASES).get(alloc.id))
            and fence.state == "leased"
            and not lease.expired
        ):
            return f"{risk} until its lease expires (up to {fence.wait_s:.0f}s)"
    return ""


def loss_since(time_ns: int, now_ns: int) -> str:
    """State what going back to a copy from this time discards."""
    moment = from_ns(time_ns)[:19].replace("T", " ")
    return f"Writes made after {moment} UTC ({duration_in_words(now_ns - time_ns)} ago) are lost."


def unreachable_replicas(snapshot: Snapshot, volume: HostVolume, since_ns: int) -> list[str]:
    """Describe the replicas that are newer than a time, but whose nodes are down."""
    return [
        f"node {node.name}, which is {node.status}, has a replica from {from_ns(row.time)[:19]}Z"
        for row in replicas_of(snapshot, volume.id)
        if row.time > since_ns and (node := snapshot.node(row.node_id)) and node.status != "ready"
    ]


def choose_backup(volume: HostVolume, backups: list[VolumeBackup], backup_id: str) -> VolumeBackup:
    """Return the requested backup, or the volume's latest point-in-time copy. `backups` are oldest first. Raises NotFoundError."""
    # Members of a group have volumes with the same name, and must not get each other's data.
    own = [backup for backup in backups if backup.volume_id == volume.id]
    requested = [backup for backup in backups if backup.id == backup_id]
    if matches := requested if backup_id else preferred(own):
        return matches[-1]
    problem = (
        f'the volume has no backup "{backup_id}"' if backup_id else "the volume has no backups"
    )
    if backups:
        raise NotFoundError(
            f"{problem}; choose one from `nomadpy volume backup list`, which includes other volumes with its name"
        )
    raise NotFoundError(
        f"{problem}; check that all nodes have the same volume_backups repository, or repair its host"
    )
