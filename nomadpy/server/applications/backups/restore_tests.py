"""Decide which backup to test next, and within what budget. Pure.

Each item is tested once per period. Those that have gone longest without a test come first, so a budget that is too small
for one period still reaches everything in turn. Repositories come last, and share what is left.
"""

from collections.abc import Iterable, Sequence

from msgspec import UNSET

from nomadpy.backups.retention import HOUR
from nomadpy.models.cluster.backup_calls import TaskResult
from nomadpy.models.cluster.backups import BackupItem, ClusterBackupPolicy, RestoreTest
from nomadpy.runtime.backoff import doubled

MAX_TEXT = 1000
_SAMPLED = ("images", "repository")


def period_start_ns(policy: ClusterBackupPolicy, now_ns: int) -> int:
    """Return when the current period began. `backup test` begins a new one."""
    elapsed_ns = max(0, now_ns - policy.test_time)
    return policy.test_time + elapsed_ns - elapsed_ns % policy.schedule.test_interval


def is_due(policy: ClusterBackupPolicy, test: RestoreTest, now_ns: int) -> bool:
    """Whether a backup needs a test, or another attempt at one."""
    if test.time < period_start_ns(policy, now_ns):
        return True
    return bool(test.failures) and now_ns >= test.time + doubled(HOUR / 2, 24 * HOUR, test.failures)


def next_test(
    policy: ClusterBackupPolicy,
    items: Sequence[BackupItem],
    tests: Iterable[RestoreTest],
    now_ns: int,
) -> tuple[BackupItem, int] | None:
    """Return an item, and how many bytes its test may download. tests: also those of items that no longer exist."""
    due = [item for item in items if item.test_pending]
    if not due:
        return None
    start_ns = period_start_ns(policy, now_ns)
    spent = sum(test.downloaded_bytes for test in tests if test.time >= start_ns)
    left = max(0, policy.schedule.test_download_bytes - spent)
    item = min(due, key=lambda item: (item.kind in _SAMPLED, item.test.passed_time))
    # One share is reserved for retries, and for data that is created later in the period.
    return item, left // (len(due) + 1) if item.kind in _SAMPLED else left


def after(
    policy: ClusterBackupPolicy, before: RestoreTest, result: TaskResult, started_ns: int
) -> RestoreTest:
    """Return the record of a finished test."""
    # A sample can miss the damage that the last one found, so it clears a failure only at the operator's request.
    is_conclusive = result.passed and (not result.note or before.time < policy.test_time)
    error = result.error or ("" if is_conclusive else before.error)
    is_same_period = before.time >= period_start_ns(policy, started_ns)
    return RestoreTest(
        time=max(started_ns, policy.test_time),
        passed_time=started_ns if result.passed and not error else before.passed_time,
        error=error[:MAX_TEXT],
        note=result.note[:MAX_TEXT],
        failures=before.failures + 1 if error or not result.passed else 0,
        downloaded_bytes=result.downloaded_bytes
        + (before.downloaded_bytes if is_same_period else 0),
        only_opened=result.only_opened or UNSET,
    )
