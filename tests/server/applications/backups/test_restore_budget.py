"""Which backups are tested, and what clears a failure."""

from msgspec.structs import replace

from nomadpy.models.cluster.backup_calls import TaskResult
from nomadpy.models.cluster.backups import (
    BackupItem,
    BackupSchedule,
    ClusterBackupPolicy,
    RestoreTest,
)
from nomadpy.server.applications.backups.restore_tests import after, is_due, next_test

POLICY = ClusterBackupPolicy(test_time=1, schedule=BackupSchedule(test_download_bytes=100))
WEEK = POLICY.schedule.test_interval


def test_a_small_budget_is_never_exceeded_and_reaches_everything_in_turn():
    tests = dict.fromkeys("abcde", RestoreTest())
    for now_ns in range(1, 3 * WEEK, WEEK):
        downloaded = 0
        while True:
            items = [
                BackupItem(
                    kind="volume", id=name, test=test, test_pending=is_due(POLICY, test, now_ns)
                )
                for name, test in tests.items()
            ]
            if (chosen := next_test(POLICY, items, tests.values(), now_ns)) is None:
                break
            item, budget = chosen
            result = (
                TaskResult(passed=True, downloaded_bytes=40)
                if budget >= 40
                else TaskResult(note="too large")
            )
            downloaded += result.downloaded_bytes
            tests[item.id] = after(POLICY, item.test, result, now_ns)
        assert downloaded == 80
    assert all(test.passed_time for test in tests.values())


def test_a_skipped_test_or_a_lucky_sample_does_not_clear_a_failure():
    failed = after(POLICY, RestoreTest(), TaskResult(error="damaged"), 5)
    sample = TaskResult(passed=True, note="read a tenth")
    assert is_due(POLICY, failed, WEEK // 100)
    assert after(POLICY, failed, TaskResult(note="too large"), 9).error
    assert after(POLICY, failed, sample, 9).error
    assert not after(POLICY, failed, TaskResult(passed=True), 9).error
    assert not after(replace(POLICY, test_time=8), failed, sample, 9).error
