"""Find the problems that put data at risk: missing backups and full volumes. Pure."""

from nomadpy.feature_state.backups import BACKUP_RECORDS
from nomadpy.feature_state.images import IMAGES
from nomadpy.models.gotime import to_ns
from nomadpy.models.images import BACKUP_RENEWAL_NS
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_usage import limit_bytes, used_bytes
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.problems import (
    HOUR,
    MINUTE,
    Condition,
    Facts,
    Results,
    command,
    timestamp,
)
from nomadpy.server.storage.backup_policy import is_excluded, policy_of, policy_snapshots
from nomadpy.server.storage.growth import filling
from nomadpy.server.storage.host_volumes.rules import backup_problem
from nomadpy.server.storage.volume_operations import schedule
from nomadpy.server.storage.volume_operations.progress import CANCELED
from nomadpy.state.engine.table import values
from nomadpy.state.tables.restore_mode import fence_of

_REPOSITORY = "backup repository"
_CHECK_REPOSITORY = "Check the node and the backup repository (`nomadpy cluster settings`)"
_SLOW_BACKUP_NS = 6 * HOUR
_MIB = 1 << 20


def snapshots(facts: Facts) -> Results:
    """Report each destination of scheduled snapshots that fails or gets none."""
    policy = policy_of(facts.state)
    if fence := fence_of(facts.state):
        condition = Condition("snapshot-failed", "snapshots", object_id=f"{policy.url}/state/")
        yield condition.problem("critical", fence.cause, f"{fence.next_step}.")
    intervals = [
        (backup, policy.schedule.interval + 5 * MINUTE)
        for backup in policy_snapshots(facts.state)
        if not fence
    ]
    intervals += [(backup, int(facts.snapshot_interval_s * SECOND)) for backup in facts.snapshots]
    for backup, interval_ns in intervals:
        condition = Condition("snapshot-failed", "snapshots", object_id=backup.destination)
        saved_ns = to_ns(backup.last_success)
        if backup.failing:
            cause = f"The last snapshot failed: {backup.last_error}"
            next_step = f"Make sure that every server can write to {backup.destination}."
            # The first retry comes after a minute.
            yield condition.problem("critical", cause, next_step, wait_s=75)
        elif facts.now_ns - saved_ns > 2 * interval_ns + MINUTE:
            since = f"since {timestamp(saved_ns)}" if saved_ns else "yet"
            cause = f"No snapshot has been saved to {backup.destination} {since}"
            next_step = "Check the leader's log, and run `nomadpy backup status`."
            yield condition.problem("critical", cause, next_step, wait_s=600)


def volumes(facts: Facts) -> Results:
    """Check each dynamic host volume's backups and free space."""
    for volume in facts.state.host_volumes():
        if volume.deleting:
            continue
        used = used_bytes(facts.state.node(volume.node_id), volume.id)
        yield from _backups(facts, volume)
        yield from _space(facts, volume, used)
        if used and not schedule.is_scheduled(facts.state, volume):
            yield from _unscheduled(facts, volume)


def images(facts: Facts) -> Results:
    """Report one failure per image name, while the cluster has a backup repository."""
    if not len(facts.state.rows(IMAGES)) or all(map(backup_problem, facts.state.nodes())):
        return
    for image in values(facts.state.rows(IMAGES)):
        if image.backup_time and image.backup_time + BACKUP_RENEWAL_NS >= facts.now_ns:
            continue
        condition = Condition("image-backup-failed", f"image/{image.name}", image.namespace)
        if error := facts.image_errors.get(image.key):
            next_step = f"{_CHECK_REPOSITORY}. The backup is retried every 5 minutes."
            yield condition.problem(
                "warning", error[0].upper() + error[1:], next_step, wait_s=360, group=_REPOSITORY
            )
        else:
            yield condition.unknown()


def restore_tests(facts: Facts) -> Results:
    """Report each backup that failed its test restore."""
    for record in values(facts.state.rows(BACKUP_RECORDS)):
        if record.test.error and policy_of(facts.state).enabled:
            subject = f"{record.kind}/{record.name}".rstrip("/")
            condition = Condition("restore-test-failed", subject, record.namespace, record.id)
            cause = f"The backup failed its test restore: {record.test.error}"
            next_step = "Check the backup storage, and repair or replace it if it is damaged. Then run `nomadpy backup test`."
            yield condition.problem("critical", cause, next_step, group=condition.kind)


def _condition(kind: str, volume: HostVolume) -> Condition:
    return Condition(kind, f"volume/{volume.name}", volume.namespace, volume.id)


def _unscheduled(facts: Facts, volume: HostVolume) -> Results:
    cause = "The volume holds data but has no backup schedule"
    fix = command("volume backup schedule", volume.namespace, volume.id[:8], "@daily")
    if database := facts.database_of(facts.state, volume):
        if database.has_backups:
            return
        cause = f'The database "{database.name}" has no backups'
        fix = command("postgres update -backup LOCATION", volume.namespace, database.name)
    policy = policy_of(facts.state)
    if is_excluded(policy, volume.namespace, database.name if database else volume.name):
        return
    if not policy.enabled:
        fix += ", or `nomadpy backup enable` for the whole cluster"
    condition = _condition("volume-not-backed-up", volume)
    next_step = f"Run {fix}, or silence this alert if the data is disposable."
    yield condition.problem("warning", cause, next_step, wait_s=600, group=condition.kind)


def _backups(facts: Facts, volume: HostVolume) -> Results:
    condition, operation = _condition("volume-backup-failed", volume), volume.operation
    last_ns = volume.last_backup_time
    last = (
        f"The last good backup is from {timestamp(last_ns)}"
        if last_ns
        else "The volume has no backup"
    )
    next_step = f"{_CHECK_REPOSITORY}, then run {command('volume backup create', volume.namespace, volume.id[:8])}."
    if operation and operation.kind == "backup" and operation.error not in ("", CANCELED):
        cause = f"{last}. The latest attempt failed: {operation.error}"
        yield condition.problem("critical", cause, next_step, group=_REPOSITORY)
    elif _is_overdue(facts, volume):
        reason = f": {operation.waiting}" if operation and operation.waiting else ""
        cause = f"{last}. The scheduled one is overdue{reason}"
        yield condition.problem("critical", cause, next_step, wait_s=60, group=_REPOSITORY)
    elif operation and operation.start_time > last_ns:
        # A new operation replaces the record of a failure, but only a successful backup ends the problem.
        yield condition.unknown()


def _is_overdue(facts: Facts, volume: HostVolume) -> bool:
    now_ns, operation = facts.now_ns, volume.operation
    if not schedule.is_scheduled(facts.state, volume):
        return False
    if operation and operation.step and not operation.waiting:
        return now_ns > operation.start_time + _SLOW_BACKUP_NS
    since_ns = volume.last_backup_time or volume.create_time
    if operation and operation.start_time == since_ns:
        since_ns = operation.end_time
    due_ns = schedule.regular_ns(facts.state, volume, since_ns)
    return due_ns is not None and now_ns > due_ns + HOUR


def _space(facts: Facts, volume: HostVolume, used: int) -> Results:
    if not (limit := limit_bytes(volume)):
        return
    condition = _condition("volume-full", volume)
    usage = f"The volume uses {used // _MIB} of {limit // _MIB} MiB"
    next_step = "Free up space in the volume, or raise its capacity_max."
    if used >= 0.85 * limit:
        yield condition.problem("critical" if used >= 0.95 * limit else "warning", usage, next_step)
    else:
        yield from filling(
            facts, condition, (volume.namespace, volume.id), limit - used, usage, next_step
        )
