"""Decide when a volume is backed up, by its own schedule or the cluster's policy, and what is kept. Pure."""

from nomadpy.jobspec.schedules.cron import next_launch
from nomadpy.models.cluster.backups import Retention
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import DEFAULT_KEEP, MAX_KEEP
from nomadpy.models.nodes.volume_conflict import conflict_of
from nomadpy.runtime.units import SECOND
from nomadpy.server.storage.backup_policy import (
    covers,
    has_current_settings,
    next_multiple,
    policy_of,
)
from nomadpy.server.storage.host_volumes.rules import backup_problem
from nomadpy.server.storage.volume_operations.backup_sets import backed_up_with
from nomadpy.server.storage.volume_operations.progress import CANCELED, next_backup_ns, restore_time
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.reads import Reads

MINUTE = 60 * SECOND
FIRST_BACKUP_NS = 5 * MINUTE
RESULT_NS = 15 * SECOND
_RETRY_STEPS_NS = (MINUTE, 5 * MINUTE, 30 * MINUTE)


def is_scheduled(state: Reads, volume: HostVolume) -> bool:
    """Whether the volume gets regular backups."""
    return volume.backup is not None or covers(state, volume)


def regular_ns(state: Reads, volume: HostVolume, since_ns: int) -> int | None:
    """Return the first scheduled time after `since_ns`."""
    if volume.backup is not None:
        return next_launch(volume.backup.schedule, since_ns, volume.backup.time_zone)
    if not covers(state, volume):
        return None
    policy = policy_of(state)
    return next_multiple(max(since_ns, policy.start_time), policy.schedule.interval)


def failure(volume: HostVolume) -> str:
    """Return the error of the volume's last operation, if that was a backup."""
    operation = volume.operation
    if operation and operation.kind == "backup" and operation.error != CANCELED:
        return operation.error
    return ""


def due_ns(state: Reads, volume: HostVolume) -> int | None:
    """Return when the next backup is due, which may be a retry or one that `backup run` requested."""
    if volume.deleting or volume.restore_incomplete or not is_scheduled(state, volume):
        return None
    policy, operation = policy_of(state), volume.operation
    since_ns = volume.last_scheduled_time or volume.create_time
    times = [next_backup_ns(volume) if volume.backup else regular_ns(state, volume, since_ns)]
    if volume.backup is None and not volume.last_scheduled_time:
        times.append(next_multiple(volume.create_time + MINUTE, FIRST_BACKUP_NS))
    # A backup that was already running when one was requested lacks the latest writes.
    started_ns = operation.start_time if operation and operation.scheduled else since_ns
    if policy.enabled and max(started_ns, volume.last_backup_time) < policy.run_time:
        times.append(policy.run_time)
    if operation and operation.scheduled and failure(volume):
        missed_ns = regular_ns(state, volume, volume.last_backup_time or volume.create_time)
        late_ns = operation.end_time - (missed_ns or 0)
        step_ns = max((step for step in _RETRY_STEPS_NS if step <= late_ns), default=MINUTE)
        times.append(next_multiple(operation.end_time + step_ns // 2, step_ns))
    if volume.backup is None and (restored_ns := restore_time(volume)):
        # Until then, the newest backup has the data that the restore discarded.
        times.append(next_multiple(restored_ns + RESULT_NS, MINUTE))
    first_ns = min(filter(None, times), default=None)
    if first_ns and volume.backup is None and operation and not operation.scheduled:
        # Whoever follows that operation must see its result before a backup replaces the record.
        return max(first_ns, operation.end_time + RESULT_NS)
    return first_ns


def started_with(
    state: Snapshot, volume: HostVolume, now_ns: int
) -> tuple[list[HostVolume], list[HostVolume]]:
    """Return the volumes that join the policy's backup of this one to make a set, and those that cannot join yet."""
    ready: list[HostVolume] = []
    late: list[HostVolume] = []
    for other in backed_up_with(state, volume) if covers(state, volume) else ():
        node, last = state.node(other.node_id), other.operation
        if (
            covers(state, other)
            and node
            and node.status == "ready"
            and not other.restore_incomplete
            and not conflict_of(node, other.id)
        ):
            # Whoever follows a requested operation must see its result first.
            is_seen = last is None or last.scheduled or last.end_time + RESULT_NS <= now_ns
            can_join = is_seen and not other.is_busy and can_start(state, other)
            (ready if can_join else late).append(other)
    return ready, late


def can_start(state: Reads, volume: HostVolume) -> bool:
    """The policy starts no backup that would only wait, because that would block the volume's other operations."""
    node, policy = state.node(volume.node_id), policy_of(state)
    if conflict_of(node, volume.id):
        return False
    if node is None or node.status != "ready" or backup_problem(node):
        return volume.backup is not None
    return not policy.enabled or has_current_settings(policy, node)


def retention(state: Reads, volume: HostVolume) -> Retention | None:
    """Return the policy's retention, if it applies to the backup in progress."""
    is_due_to_policy = volume.operation and volume.operation.scheduled and covers(state, volume)
    return policy_of(state).schedule.retention if is_due_to_policy else None


def keep(state: Reads, volume: HostVolume) -> int:
    """Return how many scheduled backups to keep. Under the policy, only clients that predate `retention` use this."""
    if volume.backup is not None:
        return volume.backup.keep
    return MAX_KEEP if policy_of(state).url else DEFAULT_KEEP
