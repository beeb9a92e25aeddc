"""Decide whether a volume may be recovered, and from which backup. Pure."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from nomadpy.backups.selection import (
    choose_together,
    inexact_warning,
    is_same_moment,
    preferred,
    why_skipped,
)
from nomadpy.feature_state.volume_operations.volume_replicas import replicas_of, usable_replica
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.copy_times import time_gap
from nomadpy.models.nodes.host_volume import PENDING, HostVolume
from nomadpy.models.nodes.volume_backup import VolumeBackup
from nomadpy.models.nodes.volume_replica import ReplicaGeneration
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.runtime.units import duration_in_words
from nomadpy.server.storage.host_volumes.rules import check_idle
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.workloads.fencing.rules import fence_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import LEASES
from nomadpy.state.tables.host_volumes import in_use, is_reachable, users_of, uses


class BackupChoice(NamedTuple):
    """mixes_moments: another volume that its jobs use would be from a different moment."""

    backup: VolumeBackup
    warnings: list[str]
    mixes_moments: bool


def check_recoverable(snapshot: Snapshot, volume: HostVolume) -> None:
    """Raise InvalidRequestError or ConflictError unless the volume's node, or its directory there, is lost."""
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
            f"relocate it without losing data. If the host has failed, run `nomadpy node lost {node.id[:8]}` first, "
            "or replace the host with `nomadpy cluster replace`"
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


def stack_mismatch(
    snapshot: Snapshot,
    volume: HostVolume,
    job_ids: Collection[str],
    copy: VolumeBackup | ReplicaGeneration | None = None,
) -> list[str]:
    """Return warnings if its stack's other volumes will be from another time, such as uploads that a database's rows refer to.

    job_ids: the jobs that use the volume. copy: the one to recover, by default its newest.
    """
    if not job_ids:
        return []
    sets = VolumeSets(snapshot)
    copy_ns = copy.time if copy else _newest_copy_ns(snapshot, volume)
    if isinstance(copy, VolumeBackup) and 0 < volume.last_backup_time <= copy.time:
        # Of the others' backups, the state has only when they started. A capture's later time would look like a gap.
        copy_ns = volume.last_backup_time
    warnings, current = [], set()
    # The volumes of its own set are recovered together, and have their own warnings.
    own = {member.id for member in sets.of(volume)}
    for other in sets.in_stack(volume):
        if other.id in own:
            continue
        if (other_ns := _returns_to_ns(snapshot, other, copy_ns)) is None:
            current.add(f'"{other.name}"')
        elif gap := time_gap({volume.name: copy_ns, other.name: other_ns}):
            warnings.append(gap)
    if current:
        warnings.append(
            f"the stack's other volumes ({', '.join(sorted(current))}) do not go back to this time, so they can have later writes"
        )
    if warnings:
        warnings[-1] += (
            "; to return all of them to one time afterward, use `nomadpy backup restore`"
        )
    return warnings


def _returns_to_ns(snapshot: Snapshot, volume: HostVolume, since_ns: int) -> int | None:
    """Return the time that a volume will go back to, or that it went back to after `since_ns`. None if it is intact."""
    last = volume.operation
    is_recovery = last is not None and last.kind == "recover" and not last.error
    if last and is_recovery and (volume.is_busy or last.end_time > since_ns):
        return last.generation.time if last.generation else volume.last_backup_time
    node = snapshot.node(volume.node_id)
    if is_reachable(node, volume) or (node is not None and node.status == "ready"):
        return None
    return _newest_copy_ns(snapshot, volume)


def _newest_copy_ns(snapshot: Snapshot, volume: HostVolume) -> int:
    replica = usable_replica(snapshot, volume)
    return max(replica.time if replica else 0, volume.last_backup_time)


def own_backups(volume: HostVolume, backups: list[VolumeBackup]) -> list[VolumeBackup]:
    """Return the backups of this volume's data, including one that it was restored from under another ID."""
    # Members of a group have volumes with the same name, and must not get each other's data.
    return [
        backup
        for backup in backups
        if backup.volume_id == volume.id or backup.id == volume.restored_backup_id
    ]


def choose_backup(volume: HostVolume, backups: list[VolumeBackup], backup_id: str) -> VolumeBackup:
    """Return the requested backup, or the volume's latest point-in-time copy. `backups` are oldest first. Raises NotFoundError."""
    own = own_backups(volume, backups)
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


def choose_in_set(
    snapshot: Snapshot, volume: HostVolume, listed: Mapping[str, list[VolumeBackup]], backup_id: str
) -> BackupChoice:
    """Choose a backup that matches the other volumes of its jobs. Raises NotFoundError.

    Those are recovered one at a time, so each must arrive at the same capture, before or after the others have left the node.
    listed: by name, the backups of this volume and of those.
    """
    backup = choose_backup(volume, listed[volume.name], backup_id)
    own = own_backups(volume, listed[volume.name])
    companions = _companions(snapshot, volume, own, listed)
    candidates = {volume.id: [backup] if backup_id else own}
    required = {backup.capture_id} if backup_id else set()
    for other in companions:
        rows = own_backups(other, listed[other.name])
        used = [row for row in rows if row.id == _recovered_from(other, volume.node_id)]
        candidates[other.id] = used or rows
        required.update(row.capture_id for row in used)
    chosen = choose_together(candidates, required)
    backup, warnings = chosen[volume.id], []
    if inexact := inexact_warning(volume.name, backup):
        warnings.append(inexact)
    if not backup_id and backup != own[-1]:
        warnings.append(
            f"{why_skipped(own[-1])}; to use it anyway, recover with -backup {own[-1].id}"
        )
    if not backup.consistent and any(row.consistent for row in listed[volume.name]):
        warnings.append(
            f"backup {backup.id} is not a point-in-time copy; `nomadpy volume backup list` shows those that are"
        )
    apart = [
        f'"{other.name}"'
        for other in companions
        if other.id in chosen and not is_same_moment(backup, chosen[other.id])
    ]
    if apart:
        warnings.append(
            f"its jobs also use {', '.join(apart)}, which would not be from the same moment"
        )
    for other in companions:
        if (match := chosen.get(other.id)) is None or other.node_id != volume.node_id:
            continue
        replica = usable_replica(snapshot, other)
        has_newer_backup = backup_id and match != candidates[other.id][-1]
        if has_newer_backup or (replica and replica.time > match.time):
            warnings.append(
                f'its jobs also use "{other.name}", which has a later copy; '
                f"to match this backup, recover that volume with -backup {match.id}"
            )
    return BackupChoice(backup, warnings, bool(apart))


def _companions(
    snapshot: Snapshot,
    volume: HostVolume,
    own: list[VolumeBackup],
    listed: Mapping[str, list[VolumeBackup]],
) -> list[HostVolume]:
    """Return the listed volumes that are on this one's node, or were until they were recovered."""
    captures = {backup.capture_id for backup in own} - {""}
    captured = {
        row.volume_id for rows in listed.values() for row in rows if row.capture_id in captures
    }
    return [
        other
        for other in snapshot.host_volumes(volume.namespace)
        if other.name in listed
        and other.name != volume.name
        and (
            other.node_id == volume.node_id
            or other.id in captured
            or _recovered_from(other, volume.node_id)
        )
    ]


def _recovered_from(volume: HostVolume, lost_node_id: str) -> str:
    """Return the backup with which a volume is leaving or has just left a lost node, or ""."""
    last = volume.operation
    if last is None or last.kind != "recover" or last.error:
        return ""
    source_id = volume.node_id if last.is_recovering else last.node_id
    return last.backup_id if source_id == lost_node_id else ""
