"""A release that a later revert went back past is no longer the one to roll back to."""

import pytest

from nomadpy.models.stacks.history import DEPLOYED, FAILED, ROLLED_BACK, Release
from nomadpy.models.stacks.release import StackRelease
from nomadpy.stacks.history import History


def test_a_rollback_after_a_revert_skips_the_release_that_never_passed():
    statuses = enumerate((DEPLOYED, DEPLOYED, FAILED), start=1)
    releases = [Release(number, number, status, "", {}) for number, status in statuses]
    failed = StackRelease(
        id="c", namespace="default", stack="shop", number=3, history_time=3, reverts_to=1
    )
    history = History(releases, {}, attempts=[failed])
    assert list(map(history.status, releases)) == [DEPLOYED, ROLLED_BACK, FAILED]
    assert history.rollback_target().number == 1


@pytest.mark.parametrize(("first_verdict", "target"), [("pass", 1), ("unknown", 2)])
def test_a_rollback_prefers_a_release_that_passed(first_verdict, target):
    verdicts = {1: first_verdict, 2: "unknown", 3: "fail"}
    releases = [Release(n, n, FAILED if n == 3 else DEPLOYED, "", {}) for n in verdicts]
    attempts = [
        StackRelease(id=str(n), namespace="a", stack="b", number=n, history_time=n, verdict=verdict)
        for n, verdict in verdicts.items()
    ]
    assert History(releases, {}, attempts=attempts).rollback_target().number == target
