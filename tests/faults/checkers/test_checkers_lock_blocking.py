"""Valid and invalid example histories for locks and blocking queries. Times are in milliseconds."""

from typing import Any

import pytest
from jepsen_style.checkers.logs import CANARY, check_logs

from nomadpy.faults.checkers.blocking import check_blocking
from nomadpy.faults.checkers.lock import check_lock
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import OBSERVER, Op
from tests.support.faults.histories import MS, call, event, history

TTL_S, DELAY_S = 10.0, 1.0
Ops = list[Op]


def acquire(process: int, start: int, lock: str, token: int, outcome: str = "ok") -> Ops:
    got = {"lock": lock} if outcome == "ok" else None
    version = token if outcome == "ok" else None
    return call(process, start, start + 10, "acquire", outcome, key="l", got=got, version=version)


def lock_conflict(process: int, start: int, f: str = "acquire", lock: str = "") -> Ops:
    value = {"lock": lock} if lock else None
    invoked, done = call(process, start, start + 10, f, "fail", key="l", value=value)
    return [invoked, Op(**{**_fields(done), "error": "409 there is another"})]


def _fields(op: Op) -> dict[str, Any]:
    return {name: getattr(op, name) for name in Op.__struct_fields__}


def call_with_lock(f: str, process: int, start: int, lock: str, version: int = 0, outcome: str = "ok") -> Ops:  # fmt: skip
    return call(process, start, start + 10, f, outcome, key="l", value={"lock": lock}, version=version)  # fmt: skip


def check_history(*parts: Ops) -> Result:
    return check_lock(history(*parts), ttl_s=TTL_S, delay_s=DELAY_S)


def test_sequential_holders_are_valid() -> None:
    result = check_history(
        acquire(1, 0, "a", 5),
        call_with_lock("write", 1, 100, "a", 6),
        lock_conflict(2, 150),
        call_with_lock("release", 1, 200, "a", 7),
        lock_conflict(1, 300, "write", "a"),
        acquire(2, 400, "b", 9),
        call_with_lock("renew", 2, 9_000, "b", 9),
        lock_conflict(3, 18_000),
        acquire(3, 20_100, "c", 12),
        call(9, 40_000, 40_010, "take", key="l", version=20, got={"lock": "d"}),
    )
    assert result.valid is True, result
    assert result.facts == {"leases": 3, "writes": 1}


def test_verdict_is_unknown_if_no_lock_was_acquired() -> None:
    assert check_history(acquire(1, 0, "", 0, "info")).valid is None
    assert check_history(lock_conflict(1, 0)).valid is False


@pytest.mark.parametrize("timestamp", [500, 9_900, 10_800])
def test_a_second_holder_within_a_lease_or_its_delay_is_invalid(timestamp: int) -> None:
    result = check_history(acquire(1, 0, "a", 5), acquire(2, timestamp, "b", 9))
    assert result.valid is False
    assert "second holder" in result.summary
    assert len(result.offending) == 2


def test_two_holders_are_invalid_even_with_overlapping_requests() -> None:
    both = (acquire(1, 0, "a", 5), acquire(2, 5, "b", 6))
    result = check_history(*both)
    assert result.valid is False
    assert "second holder" in result.summary
    # The first may have been released before the second got it.
    assert check_history(*both, call_with_lock("release", 1, 11, "a", outcome="info")).valid is True


def test_a_lease_that_was_renewed_lasts_longer() -> None:
    renewed = (acquire(1, 0, "a", 5), call_with_lock("renew", 1, 8_000, "a", 5))
    assert check_history(*renewed, acquire(2, 12_000, "b", 9)).valid is False
    assert check_history(*renewed, acquire(2, 19_100, "b", 9)).valid is True
    # An indeterminate renewal guarantees nothing.
    unknown = (acquire(1, 0, "a", 5), call_with_lock("renew", 1, 8_000, "a", outcome="info"))
    assert check_history(*unknown, acquire(2, 12_000, "b", 9)).valid is True


def test_a_lock_that_may_have_been_released_is_free() -> None:
    released = call_with_lock("release", 1, 500, "a", outcome="info")
    assert check_history(acquire(1, 0, "a", 5), released, acquire(2, 505, "b", 9)).valid is True
    assert check_history(acquire(1, 0, "a", 5), released, acquire(2, 300, "b", 9)).valid is False


def test_a_write_with_an_older_token_after_a_newer_one_is_invalid() -> None:
    # The lease expired long ago, so only the token reveals the violation.
    result = check_history(
        acquire(1, 0, "a", 5),
        acquire(2, 30_000, "b", 9),
        call_with_lock("write", 1, 31_000, "a", 11),
    )
    assert result.valid is False
    assert "under token 5 succeeded after token 9" in result.summary


def test_tokens_must_strictly_increase() -> None:
    assert (
        "smaller token" in check_history(acquire(1, 0, "a", 9), acquire(2, 30_000, "b", 5)).summary
    )
    assert (
        "the same token" in check_history(acquire(1, 0, "a", 9), acquire(2, 30_000, "b", 9)).summary
    )


@pytest.mark.parametrize("f", ["renew", "write"])
def test_rejecting_a_holder_within_its_lease_is_invalid(f: str) -> None:
    assert check_history(acquire(1, 0, "a", 5), lock_conflict(1, 5_000, f, "a")).valid is False
    assert check_history(acquire(1, 0, "a", 5), lock_conflict(1, 10_500, f, "a")).valid is True


def test_lock_id_is_invalid_after_release() -> None:
    parts = (acquire(1, 0, "a", 5), call_with_lock("release", 1, 100, "a", 6))
    assert check_history(*parts, call_with_lock("renew", 1, 200, "a", 6)).valid is False
    assert check_history(*parts, lock_conflict(1, 200, "renew", "a")).valid is True


def test_free_lock_must_be_granted() -> None:
    # Ten seconds, a second of delay, and three for the leader.
    assert check_history(acquire(1, 0, "a", 5), lock_conflict(2, 13_500)).valid is True
    result = check_history(acquire(1, 0, "a", 5), lock_conflict(2, 14_500))
    assert result.valid is False
    assert "every lease had expired" in result.summary


def test_faults_and_indeterminate_acquisitions_may_keep_a_lock_held() -> None:
    disturbed = event(5_000, "start", "kill-leader", "n1")
    assert check_history(acquire(1, 0, "a", 5), disturbed, lock_conflict(2, 18_000)).valid is True
    assert check_history(acquire(1, 0, "a", 5), disturbed, lock_conflict(2, 20_000)).valid is False
    indeterminate = acquire(3, 9_000, "", 0, "info")
    assert (
        check_history(acquire(1, 0, "a", 5), indeterminate, lock_conflict(2, 25_000)).valid is True
    )


def test_a_lock_must_be_free_in_the_end() -> None:
    invoked, done = call(9, 60_000, 120_000, "take", "fail", key="l")
    assert check_history(acquire(1, 0, "a", 5), [invoked, done]).valid is False


# -- blocking queries -------------------------------------------------------------------------------------------


def write(start: int, version: int, element: int, outcome: str = "ok") -> Ops:
    return call(1, start, start + 10, "write", outcome, key="v", value={"element": element}, version=version)  # fmt: skip


def wait(start: int, end: int, index: int, found: int, version: int, element: int | None, node: str = "n1") -> Ops:  # fmt: skip
    request = {"index": index, "wait_s": 4.0}
    got = {**request, "found": found, "version": version, "element": element}
    return call(2, start, end, "wait", key="v", value=request, got=got, node=node)


FIRST = (write(0, 5, 1), wait(20, 30, 0, 5, 5, 1))


def test_a_query_that_is_woken_by_a_change_is_valid() -> None:
    result = check_blocking(history(*FIRST, wait(40, 120, 5, 7, 7, 2), write(100, 7, 2)))
    assert result.valid is True, result
    assert result.facts == {"waits": 2, "woken": 1}


def test_query_that_is_never_woken_is_valid_but_inconclusive() -> None:
    assert check_blocking(history(*FIRST, wait(40, 4_100, 5, 5, 5, 1))).valid is None


@pytest.mark.parametrize(
    ("part", "reason"),
    [
        (wait(40, 120, 5, 4, 4, 1), "went back from 5 to 4"),
        (wait(40, 120, 5, 5, 5, 1), "without a newer index"),
        (wait(40, 120, 5, 7, 8, 2), "older than the body"),
        (wait(200, 220, 4, 5, 5, 1), "older than what was known"),
        (wait(200, 220, 5, 7, 7, 9), "does not match what was written"),
        (wait(40, 4_110, 5, 7, 7, 2), "slept through"),
    ],
)
def test_a_wrong_answer_to_a_blocking_query_is_invalid(part: Ops, reason: str) -> None:
    result = check_blocking(history(*FIRST, write(100, 7, 2), part))
    assert result.valid is False
    assert reason in result.summary


def test_a_body_contains_every_write_up_to_its_index() -> None:
    ahead = wait(60, 120, 0, 7, 5, 1)
    result = check_blocking(history(*FIRST, write(100, 7, 2), ahead))
    assert result.valid is False
    assert "the body of index 7 lacks the write of version 7" in result.summary


def test_an_index_may_differ_between_nodes() -> None:
    other = wait(40, 50, 0, 5, 5, 1, node="n2")
    assert check_blocking(history(*FIRST, other, wait(60, 120, 5, 7, 7, 2), write(100, 7, 2))).valid


def test_query_may_miss_a_change_during_a_fault() -> None:
    slept = (write(100, 7, 2), wait(40, 4_110, 5, 7, 7, 2), wait(4_200, 4_300, 7, 9, 9, 3))
    fault = (event(50, "start", "pause-one", "n1"), event(900, "stop", "pause-one"))
    later = write(4_250, 9, 3)
    assert check_blocking(history(*FIRST, *slept, later, *fault)).valid is True
    node_reports = [
        Op(time=at * MS, type="info", process=OBSERVER, f="leader", node="n1", value=value)
        for at, value in ((0, "n1"), (500, "n2"))
    ]
    assert check_blocking(history(*FIRST, *slept, later, node_reports)).valid is True
    assert check_blocking(history(*FIRST, *slept, later, node_reports[:1])).valid is False


# -- secrets ----------------------------------------------------------------------------------------------------


def test_a_secret_in_a_log_is_invalid_and_is_not_repeated() -> None:
    result = check_logs({"server-1": f"fine\nwritten: value={CANARY}\n"})
    assert result.valid is False
    assert "secret" in result.summary
    assert CANARY not in " ".join(result.offending)
