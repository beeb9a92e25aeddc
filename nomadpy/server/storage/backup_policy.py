"""Read the stored backup policy, and decide what it covers. Pure.

It is kept among the cluster's settings, whose secrets follow root key rotations. `cluster set` cannot change it.
"""

import functools
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase

import msgspec

from nomadpy.feature_state.backups import BACKUP_RECORDS
from nomadpy.models.cluster.backups import SIGNED_ACCESS_FORMAT, BackupSchedule, ClusterBackupPolicy
from nomadpy.models.cluster.cluster_status import BackupStatus
from nomadpy.models.cluster.settings import APPLIED_ATTRIBUTE, LOCAL, StoredSetting
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import VERSION_ATTRIBUTE, Node
from nomadpy.models.nodes.volume_backup import MAX_KEEP
from nomadpy.runtime.units import SECOND
from nomadpy.state.reads import Reads
from nomadpy.state.schema import CLUSTER_SETTINGS

OVERDUE_NS = 3600 * SECOND
"""How long after its scheduled time a backup counts as overdue."""
POLICY, SECRETS = "backup.policy", "backup.secrets"
KEYS_WITHHELD = StoredSetting(name="backup.keys_withheld", value="true")
"""Once this is stored, no client gets the storage key again, whatever version it reports."""
MAX_EXCLUDED = 100
_FIRST_KEYLESS_RELEASE = (0, 6)


def cluster_id(state: Reads) -> str:
    """Return the ID that marks the cluster's backups, or "" before its first election has finished."""
    metadata = state.cluster_metadata()
    return metadata.cluster_id if metadata else ""


def policy_of(state: Reads) -> ClusterBackupPolicy:
    """Return the policy. It has no URL if backups were never enabled."""
    row = state.rows(CLUSTER_SETTINGS).get(POLICY)
    return _decode(row.value if row else "{}")


@functools.lru_cache(maxsize=4)
def _decode(text: str) -> ClusterBackupPolicy:
    return msgspec.json.decode(text, type=ClusterBackupPolicy)


def policy_row(policy: ClusterBackupPolicy) -> StoredSetting:
    """Return the row that stores a policy."""
    return StoredSetting(name=POLICY, value=msgspec.json.encode(policy).decode())


def are_keys_withheld(state: Reads) -> bool:
    """Whether the servers sign the clients' requests instead of giving them the storage key."""
    return state.rows(CLUSTER_SETTINGS).get(KEYS_WITHHELD.name) is not None


def needs_storage_key(node: Node) -> bool:
    """Whether a node's version is too old to have the servers sign its requests."""
    match = re.match(r"(\d{1,9})\.(\d{1,9})", (node.attributes or {}).get(VERSION_ATTRIBUTE, ""))
    return match is None or (int(match[1]), int(match[2])) < _FIRST_KEYLESS_RELEASE


def key_holders_problem(state: Reads) -> str:
    """Return what must happen before the key can be withheld without stopping any backup, or ""."""
    if state.log_format() < SIGNED_ACCESS_FORMAT:
        return "the upgrade is finalized with `nomadpy cluster finalize`"
    names = [
        node.name for node in state.nodes() if node.status != "down" and needs_storage_key(node)
    ]
    return f"these are upgraded: {', '.join(sorted(names)[:20])}" if names else ""


def policy_snapshots(state: Reads) -> list[BackupStatus]:
    """Return the status of the policy's state snapshots, if it is enabled."""
    policy, record = policy_of(state), state.rows(BACKUP_RECORDS).get(("state", "", ""))
    if not policy.enabled:
        return []
    status = BackupStatus(destination=f"{policy.url}/state/")
    if record and record.backup_time:
        status = msgspec.structs.replace(
            status, last_success=from_ns(record.backup_time), last_snapshot=status.destination
        )
    if record and record.error:
        status = msgspec.structs.replace(
            status, failing=True, last_failure=from_ns(record.attempt_time), last_error=record.error
        )
    return [status]


def verified_snapshots(state: Reads, now_ns: int) -> list[BackupStatus]:
    """Like `policy_snapshots`, but also failing if the backup is overdue or its test restore failed.

    Alerts and metrics report those two conditions separately.
    """
    statuses, record = policy_snapshots(state), state.rows(BACKUP_RECORDS).get(("state", "", ""))
    if not statuses or record is None or record.error:
        return statuses
    due_ns = next_multiple(record.backup_time, policy_of(state).schedule.interval)
    if record.test.error:
        time_ns, error = record.test.time, f"The test restore failed: {record.test.error}"
    elif record.backup_time and now_ns > due_ns + OVERDUE_NS:
        time_ns, error = due_ns, "The backup is overdue"
    else:
        return statuses
    failure = {"failing": True, "last_failure": from_ns(time_ns), "last_error": error}
    return [msgspec.structs.replace(status, **failure) for status in statuses]


def is_excluded(policy: ClusterBackupPolicy, namespace: str, name: str) -> bool:
    """Whether the operator has exempted a volume or database. Only * is special, because volume names can have brackets."""
    patterns = (pattern.replace("[", "[[]") for pattern in policy.schedule.exclude)
    return any(fnmatchcase(f"{namespace}/{name}", pattern) for pattern in patterns)


def is_member_volume(state: Reads, volume: HostVolume) -> bool:
    """Whether a volume belongs to a member of a `nomadpy postgres` database, which pgBackRest backs up."""
    match = re.fullmatch(r"(.+)-[0-9a-f]{8}", volume.name)
    if not match or (volume.parameters or {}).get("uid") != "5432":
        return False
    return state.variable(volume.namespace, f"nomad/jobs/{match[1]}/postgres") is not None


def covers(state: Reads, volume: HostVolume) -> bool:
    """Whether the policy schedules a volume's backups. A volume's own schedule takes precedence."""
    policy = policy_of(state)
    return (
        policy.enabled
        and volume.backup is None
        and not is_excluded(policy, volume.namespace, volume.name)
        and not is_member_volume(state, volume)
    )


def interval_for(state: Reads, volume: HostVolume) -> int:
    """Return the policy's interval in nanoseconds, or 0 if it does not cover the volume."""
    return policy_of(state).schedule.interval if covers(state, volume) else 0


def has_current_settings(policy: ClusterBackupPolicy, node: Node) -> bool:
    """Whether a node's backups would go to the current destination, or to the one in its own files."""
    applied = (node.attributes or {}).get(APPLIED_ATTRIBUTE, "")
    return applied == LOCAL or (applied.isdecimal() and int(applied) > policy.stale_index)


def next_multiple(after_ns: int, step_ns: int) -> int:
    """Return the next multiple of a step. Backups that are due together can be captured together."""
    return (after_ns // step_ns + 1) * step_ns


def schedule_errors(schedule: BackupSchedule) -> Iterator[str]:
    """Yield an error for each value that is out of range."""
    for name, value in (("interval", schedule.interval), ("test interval", schedule.test_interval)):
        if not 10 * SECOND <= value <= 2160 * 3600 * SECOND:
            yield f"the {name} must be from 10s to 2160h"
    counts = msgspec.structs.astuple(schedule.retention)
    if min(counts) < 0 or not 1 <= sum(counts) <= MAX_KEEP:
        yield f"the hourly, daily and weekly copies must add up to between 1 and {MAX_KEEP}"
    for budget in (schedule.test_disk_bytes, schedule.test_download_bytes):
        if not 1 << 20 <= budget <= 1 << 50:
            yield "a test budget must be from 1 MiB to 1 PiB"
    if len(schedule.exclude) > MAX_EXCLUDED:
        yield f"up to {MAX_EXCLUDED} patterns can be excluded"
    for pattern in schedule.exclude:
        if not re.fullmatch(r"[\w*-]{1,128}/[\w.*\[\]-]{1,128}", pattern):
            yield f"cannot exclude {pattern[:80]!r}: use NAMESPACE/NAME, in which * matches any text"
