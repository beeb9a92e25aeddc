"""Decide a volume operation's next step. Pure.

A move backs up the running volume, creates the target and checks that it sees that backup, stops the allocations, backs up what
changed, restores on the target, switches the volume's node, and deletes the source. The source stays intact until the switch, so
a move that fails before it only deletes the target.

A recovery creates the target, restores on it and switches. It never touches the source, which its node sets aside if it returns.

relocation.py describes the same steps for the operations that use a replica instead of the repository.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.commands import (
    HostVolumeOperationSet,
    HostVolumeOperationsSet,
)
from nomadpy.jobspec.schedules.cron import next_launch
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import Step, VolumeOperation
from nomadpy.models.nodes.volume_replica import ReplicaGeneration
from nomadpy.state.reads import Reads

CANCELED = "canceled"
_MOVE: dict[Step, Step] = {
    "backup": "create",
    "create": "stop",
    "stop": "final-backup",
    "final-backup": "restore",
    "restore": "cleanup",
    "cleanup": "",
}
_NEXT: dict[str, dict[Step, Step]] = {
    "move": _MOVE,
    "recover": {"create": "restore"},
    "restore": {"create": "stop", "stop": "restore"},
}


class WaitingError(Exception):
    """The step cannot progress yet, for the reason given."""


def participants(state: Reads, volume: HostVolume) -> list[HostVolume]:
    """Return the volumes that share this one's operation. The first one drives it."""
    assert volume.operation is not None
    members = (state.host_volume(volume.namespace, key) for key in volume.operation.volume_ids)
    return [
        member
        for member in members
        if member and member.operation and member.operation.id == volume.operation.id
    ] or [volume]


def as_command(
    changes: Sequence[HostVolumeOperationSet],
) -> HostVolumeOperationSet | HostVolumeOperationsSet:
    """Return one command for the changes. Every log format with operations has the one for a single volume."""
    return changes[0] if len(changes) == 1 else HostVolumeOperationsSet(changes=list(changes))


def step_node_id(volume: HostVolume, operation: VolumeOperation) -> str:
    """Return the node that runs the operation's current step."""
    is_elsewhere = operation.step in ("create", "restore", "cleanup") and operation.node_id
    return operation.node_id if is_elsewhere else volume.node_id


def task_id(operation: VolumeOperation) -> str:
    """Return the ID under which a node runs the operation's current step."""
    return f"{operation.id}/{operation.step}"


def change(volume: HostVolume, operation: VolumeOperation) -> HostVolumeOperationSet:
    """Return the command that stores an operation, provided that the volume's has not changed."""
    return HostVolumeOperationSet(
        namespace=volume.namespace, id=volume.id, before=volume.operation, after=operation
    )


def succeeded(
    volume: HostVolume, *, backup_id: str = "", generation: ReplicaGeneration | None = None
) -> HostVolumeOperationSet:
    """Return the command that follows a successful step. A move's switch needs the target's details added."""
    assert volume.operation is not None
    operation = volume.operation
    step = _NEXT.get(operation.kind, {}).get(operation.step, "")
    after = replace(
        operation,
        step=step,
        waiting="",
        backup_id=backup_id or operation.backup_id,
        generation=generation or operation.generation,
    )
    if operation.step != "restore":
        return change(volume, after)
    if not operation.node_id:
        return replace(change(volume, after), restore_incomplete=False)
    switched = change(volume, replace(after, node_id=volume.node_id))
    if operation.kind != "move":
        switched = replace(switched, restore_incomplete=False)
    return replace(switched, node_id=operation.node_id)


def waiting(volume: HostVolume, reason: str) -> HostVolumeOperationSet:
    """Return the command that records why the step is not progressing."""
    assert volume.operation is not None
    return change(volume, replace(volume.operation, waiting=reason))


def failed(volume: HostVolume, error: str, *, incomplete: bool) -> HostVolumeOperationSet:
    """Return the command for a failed or canceled step. `incomplete` means that a restore may have replaced some files."""
    assert volume.operation is not None
    operation = volume.operation
    if operation.step == "cleanup":
        warning = f"a copy of the data may remain on node {operation.node_id}: {error}"
        error = (
            f"{operation.error}; {warning}"
            if operation.error
            else f"the volume moved, but {warning}"
        )
    has_target = operation.node_id and operation.step not in ("backup", "cleanup")
    after = replace(operation, step="cleanup" if has_target else "", waiting="", error=error)
    if incomplete and operation.step == "restore" and not operation.node_id:
        return replace(change(volume, after), restore_incomplete=True)
    return change(volume, after)


def restore_time(volume: HostVolume) -> int:
    """Return when the volume was restored, or 0 unless that was its last operation."""
    last = volume.operation
    return last.end_time if last and last.kind == "restore" and not last.error else 0


def next_backup_ns(volume: HostVolume) -> int | None:
    """Return when a scheduled backup is due. Several missed backups result in a single catch-up run."""
    if volume.backup is None or volume.deleting or volume.restore_incomplete:
        return None
    since_ns = volume.last_scheduled_time or volume.create_time
    return next_launch(volume.backup.schedule, since_ns, volume.backup.time_zone)
