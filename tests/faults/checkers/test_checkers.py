"""Valid and invalid example histories for counters, lists, sets, statistics and logs."""

import pytest
from jepsen_style.checkers.logs import check_logs
from jepsen_style.checkers.performance import check_liveness, check_perf, longest_outage

from nomadpy.faults.checkers.append import check_append
from nomadpy.faults.checkers.counter import check_counter
from nomadpy.faults.checkers.result import Result, worst
from nomadpy.faults.checkers.set_full import check_set
from nomadpy.faults.reports.statistics import faults, quantile
from tests.support.faults.histories import MS, call, event, history

ADDED = (
    call(1, 0, 10, "add", value=2),
    call(2, 5, 30, "add", "info", value=3),
    call(3, 20, 25, "add", "fail", value=100),
)


@pytest.mark.parametrize(
    ("value", "valid"), [(2, True), (5, True), (1, False), (0, False), (6, False), (102, False)]
)
def test_counter_stays_between_acknowledged_and_possible_totals(value: int, valid: bool) -> None:
    assert check_counter(history(*ADDED, call(4, 40, 41, "read", got=value))).valid is valid


def test_counter_read_may_or_may_not_include_a_concurrent_add() -> None:
    for value, valid in ((0, True), (2, True), (5, True), (7, False)):
        assert check_counter(history(*ADDED, call(4, 6, 8, "read", got=value))).valid is valid


def test_unread_counter_is_unknown() -> None:
    assert check_counter(history(*ADDED)).valid is None


def appended(*elements: int, end: int = 3) -> list[list]:  # type: ignore[type-arg]
    return [call(e, 10 * e, 10 * e + end, "append", key="l", value=e) for e in elements]


def test_list_in_chronological_order_is_valid() -> None:
    parts = [*appended(1, 2, 3), call(9, 15, 16, "read", key="l", got=[1])]
    assert check_append(history(*parts, call(9, 50, 51, "read", key="l", got=[1, 2, 3]))).valid


@pytest.mark.parametrize(
    ("observed", "reason"),
    [
        ([1, 3], "2 was acknowledged and is lost"),
        ([1, 2, 2, 3], "2 appears twice"),
        ([1, 3, 2], "acknowledged before it was appended"),
        ([1, 2, 3, 4], "4 was never appended"),
    ],
)
def test_list_with_lost_duplicate_or_reordered_elements_is_invalid(
    observed: list[int], reason: str
) -> None:
    result = check_append(
        history(*appended(1, 2, 3), call(9, 50, 51, "read", key="l", got=observed))
    )
    assert result.valid is False
    assert reason in result.summary or reason.replace("2", "3", 1) in result.summary


def test_rejected_element_must_be_absent_and_indeterminate_one_may_appear() -> None:
    last = call(9, 50, 51, "read", key="l", got=[1, 7])
    rejected = call(7, 20, 22, "append", "fail", key="l", value=7)
    assert check_append(history(*appended(1), rejected, last)).valid is False
    unknown = call(7, 20, 22, "append", "info", key="l", value=7)
    assert check_append(history(*appended(1), unknown, last)).valid


def test_two_reads_that_disagree_about_the_order_are_invalid() -> None:
    parts = [call(n, 0, 40, "append", "info", key="l", value=n) for n in (1, 2)]
    first = call(8, 50, 51, "read", key="l", got=[2])
    assert (
        check_append(history(*parts, first, call(9, 60, 61, "read", key="l", got=[1, 2]))).valid
        is False
    )


def test_a_read_that_lacks_an_acknowledged_element_is_invalid_though_later_ones_have_it() -> None:
    early = call(8, 25, 26, "read", key="l", got=[1])
    late = call(9, 60, 61, "read", key="l", got=[1, 2])
    result = check_append(history(*appended(1, 2), early, late))
    assert result.valid is False
    assert "lacks it" in result.summary


def test_observed_element_must_persist_even_if_its_outcome_is_unknown() -> None:
    unknown = call(3, 40, 80, "append", "info", key="l", value=3)
    seen = call(4, 50, 51, "read", key="l", got=[1, 2, 3])
    lost = call(5, 100, 101, "read", key="l", got=[1, 2])
    for later in (lost, call(5, 60, 61, "read", key="l", got=[1, 2], node="n2")):
        result = check_append(history(*appended(1, 2), unknown, seen, later))
        assert result.valid is False
        assert "3 was read before a later read that lacks it" in result.summary


def test_counter_never_decreases_during_a_concurrent_add() -> None:
    parts = (*ADDED, call(4, 31, 32, "read", got=5))
    assert check_counter(history(*parts, call(5, 33, 34, "read", got=5))).valid
    assert check_counter(history(*parts, call(5, 33, 34, "read", got=2))).valid is False


def test_a_counter_keeps_an_unknown_addition_that_was_seen() -> None:
    seen = (*ADDED, call(4, 31, 32, "read", got=5), call(1, 40, 45, "add", value=4))
    assert check_counter(history(*seen, call(5, 50, 51, "read", got=9))).valid
    # Only 2 and 4, without the 3 that the first read saw.
    assert check_counter(history(*seen, call(5, 50, 51, "read", got=6))).valid is False


def test_removed_job_must_not_reappear_after_an_indeterminate_removal() -> None:
    unknown = call(1, 20, 25, "remove", "info", value=1)
    assert check_set(history(ADD_ONE, unknown, *jobs((30, [1]), (40, [])))).valid
    assert check_set(history(ADD_ONE, unknown, *jobs((30, []), (40, [1])))).valid is False


def jobs(*reads: tuple[int, list[int]]) -> list[list]:  # type: ignore[type-arg]
    return [call(9, at, at + 1, "read", got=present) for at, present in reads]


ADD_ONE = call(1, 0, 5, "add", value=1)
GONE = call(1, 20, 25, "remove", value=1)


def test_job_exists_from_acknowledgment_to_removal() -> None:
    assert check_set(history(ADD_ONE, GONE, *jobs((6, [1]), (21, []), (30, [])))).valid
    assert check_set(history(ADD_ONE, *jobs((2, []), (8, [1])))).valid


@pytest.mark.parametrize(
    ("reads", "reason"),
    [
        ([(6, [])], "was present and is lost"),
        ([(6, [1]), (30, [1])], "came back"),
        ([(6, [1, 5])], "never added"),
    ],
)
def test_lost_resurrected_or_unexpected_job_is_invalid(
    reads: list[tuple[int, list[int]]], reason: str
) -> None:
    result = check_set(history(ADD_ONE, GONE, *jobs(*reads)))
    assert result.valid is False
    assert reason in result.summary


def test_indeterminate_job_may_appear_late_but_not_disappear() -> None:
    unknown = call(1, 0, 5, "add", "info", value=1)
    assert check_set(history(unknown, *jobs((6, []), (50, [1])))).valid
    assert check_set(history(unknown, *jobs((6, [1]), (50, [])))).valid is False


def test_longest_outage_extends_to_the_end_of_the_workload() -> None:
    parts = [call(1, 10 * n, 10 * n + 5, "cas", value=n) for n in range(5)]
    parts.append(call(2, 100, 900, "cas", "info", value="x"))
    parts.append(call(3, 50, 60, "read", got=1))
    assert longest_outage(history(*parts).calls()) == (45 * MS, 900 * MS)
    facts = check_perf(history(*parts)).facts
    assert facts["longest_write_outage_s"] == 0.85
    assert facts["cas"]["ok"] == 5
    assert facts["cas"]["info"] == 1


def test_quantiles_are_measured_values() -> None:
    values = [float(n) for n in range(1, 101)]
    assert [quantile(values, q) for q in (0.5, 0.95, 0.99, 1.0)] == [50, 95, 99, 100]
    assert quantile([], 0.5) == 0


def test_faults_are_pairs_and_an_open_one_lasts_to_the_end() -> None:
    intervals = faults(
        history(event(1, "start", "kill"), event(5, "stop", "kill"), event(9, "start", "pause"))
    )
    assert intervals == [(1 * MS, 5 * MS, "kill"), (9 * MS, 9 * MS, "pause")]


def test_a_node_that_accepts_nothing_after_the_faults_is_named() -> None:
    good = call(1, 0, 1, "cas", phase="liveness", node="n1")
    bad = call(2, 0, 1, "cas", "info", phase="liveness", node="n2")
    result = check_liveness(history(good, bad), ["n1", "n2"])
    assert result.valid is False
    assert "n2" in result.summary
    assert check_liveness(history(good), ["n1"]).valid
    assert check_liveness(history(good), ["n1", "n2"]).valid is None
    assert check_liveness(history(), ["n1"]).valid is None


def test_a_traceback_in_a_log_is_invalid() -> None:
    assert check_logs({"n1": "fine\n", "n2": "fine\n"}).valid
    result = check_logs({"n1": "x\nTraceback (most recent call last)\n  File\n"})
    assert result.valid is False
    assert result.offending[-1] == "n1:   File"


def test_the_worst_verdict_counts() -> None:
    good, bad, open_ = (Result(checker="c", valid=v, summary="") for v in (True, False, None))
    assert worst([good, open_, bad]) is False
    assert worst([good, open_]) is None
    assert worst([good]) is True
