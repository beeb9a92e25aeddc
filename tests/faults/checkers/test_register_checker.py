"""Register linearizability: examples, and a comparison with brute force."""

import itertools
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.faults.checkers.monotonic import check_monotonic
from nomadpy.faults.checkers.register import check_register
from nomadpy.faults.history import Op
from tests.support import selection
from tests.support.faults.histories import call, cas_conflict, event, history, read, write


def test_reads_may_see_either_value_while_a_write_is_in_progress() -> None:
    assert check_register(
        history(
            write(1, 0, 1, 0, 10, "a"),
            write(1, 10, 30, 10, 20, "b"),
            read(2, 11, 12, 10, "a"),
            read(3, 13, 14, 20, "b"),
            read(2, 15, 16, 20, "b"),
        )
    ).valid


def test_a_stale_read_is_found_and_shown_with_the_write_it_missed() -> None:
    result = check_register(
        history(write(1, 0, 1, 0, 10, "a"), write(1, 10, 12, 10, 20, "b"), read(2, 13, 14, 10, "a"))
    )
    assert result.valid is False
    assert len(result.offending) == 2
    assert '"b"' in result.offending[0]
    assert "version 10" in result.offending[1]


def test_non_monotonic_reads_during_a_write_are_detected() -> None:
    result = check_register(
        history(
            write(1, 0, 1, 0, 10, "a"),
            write(1, 10, 100, 10, 20, "b"),
            read(2, 20, 30, 20, "b"),
            read(3, 40, 50, 10, "a"),
        )
    )
    assert result.valid is False
    assert len(result.offending) == 2


def test_a_lost_update_is_found() -> None:
    result = check_register(
        history(
            write(1, 0, 1, 0, 10, "a"), write(1, 10, 12, 10, 20, "b"), write(2, 10, 12, 10, 30, "c")
        )
    )
    assert result.valid is False
    assert "required version 10 was accepted at version 20" in result.summary


def test_unobserved_indeterminate_write_may_not_have_applied() -> None:
    assert check_register(
        history(
            write(1, 0, 1, 0, 10, "a"),
            write(2, 2, 5, 10, None, "lost", outcome="info"),
            write(1, 10, 11, 10, 20, "b"),
            read(3, 12, 13, 20, "b"),
        )
    ).valid


def test_an_unknown_write_that_was_seen_happened_before_the_reader_ended() -> None:
    seen = (
        write(1, 0, 1, 0, 10, "a"),
        write(2, 2, 5, 10, None, "u", outcome="info"),
        read(3, 50, 60, 20, "u"),
    )
    assert check_register(history(*seen, read(4, 20, 30, 10, "a"))).valid
    after = check_register(history(*seen, read(4, 70, 80, 10, "a")))
    assert after.valid is False


def test_cas_conflict_must_show_a_different_version() -> None:
    first = write(1, 0, 1, 0, 10, "a")
    assert check_register(history(first, cas_conflict(2, 2, 3, 5, 10, "a"))).valid
    result = check_register(history(first, cas_conflict(2, 2, 3, 10, 10, "a")))
    assert result.valid is False
    assert "rejected although" in result.summary


def test_a_rejection_that_shows_an_old_value_is_a_stale_read() -> None:
    result = check_register(
        history(
            write(1, 0, 1, 0, 10, "a"),
            write(1, 2, 3, 10, 20, "b"),
            cas_conflict(2, 4, 5, 0, 10, "a"),
        )
    )
    assert result.valid is False


def test_read_of_an_unwritten_value_is_detected() -> None:
    result = check_register(history(write(1, 0, 1, 0, 10, "a"), read(2, 2, 3, 15, "ghost")))
    assert result.valid is False
    assert "nobody wrote" in result.summary


def test_a_history_without_a_write_proves_nothing() -> None:
    assert check_register(history(read(1, 0, 1, 0, None))).valid is None


def test_indeterminate_write_can_be_inferred_from_the_next_write() -> None:
    first = write(1, 0, 1, 0, 10, "a")
    unknown = write(2, 2, 5, 10, None, "u", outcome="info")
    assert check_register(history(first, unknown, write(1, 10, 11, 20, 30, "b"))).valid
    assert check_register(history(first, write(1, 10, 11, 20, 30, "b"))).valid is False


def test_fifty_thousand_operations_on_one_key_are_checked_in_seconds() -> None:
    # Ten processes with slow writes, so that many are concurrent.
    parts = []
    for n in range(25_000):
        parts.append(write(n % 10, 10 * n, 10 * n + 9, n, n + 1, f"v{n}"))
        parts.append(read(10 + n % 10, 10 * n, 10 * n + 15, n + 1, f"v{n}"))
    ops = history(*parts)
    started = time.process_time()
    assert check_register(ops).valid
    assert time.process_time() - started < 10


def test_reads_on_one_node_are_monotonic_unless_it_restarted() -> None:
    regressing = (write(1, 0, 1, 0, 10, "a"), read(2, 2, 3, 10, "a"), read(2, 6, 7, 0, None))
    assert check_monotonic(history(*regressing)).valid is False
    assert check_monotonic(history(*regressing, event(4, "restarted", node="n1"))).valid
    assert check_monotonic(history(*regressing, event(4, "restarted", node="n2"))).valid is False


VERSIONS = 4
CompactOp = tuple[str, int, int, int, int, str]
"""f and outcome, start, end, required version, version, value."""


@st.composite
def small_histories(draw: st.DrawFn) -> list[CompactOp]:
    """Up to five operations on one key, mostly invalid. Written values are unique."""
    kinds = draw(
        st.lists(st.sampled_from(("ok", "info", "read", "refused")), min_size=1, max_size=5)
    )
    written = [f"v{n}" for n, kind in enumerate(kinds) if kind in ("ok", "info")]
    ops = []
    for number, kind in enumerate(kinds):
        start = draw(st.integers(0, 12))
        end = draw(st.integers(start, 14))
        version = draw(st.integers(0 if kind in ("read", "refused") else 1, VERSIONS))
        value = f"v{number}"
        if kind in ("read", "refused"):
            value = draw(st.sampled_from(written)) if version and written else "null"
        ops.append((kind, start, end, draw(st.integers(0, VERSIONS)), version, value))
    return ops


def _brute_force(small: list[CompactOp]) -> bool:
    """Try every order, every subset of the indeterminate writes, and every version for them."""

    def states(state: tuple[int, str], op: CompactOp) -> list[tuple[int, str]]:
        kind, _, _, demanded, version, value = op
        if kind in ("read", "refused"):
            wrong = state != (version, value) or (kind == "refused" and demanded == version)
            return [] if wrong else [state]
        if state[0] != demanded:
            return []
        versions = [version] if kind == "ok" else range(1, VERSIONS + 1)
        return [(v, value) for v in versions if v > state[0]]

    unknown = [i for i, op in enumerate(small) if op[0] == "info"]
    for left_out in itertools.product((False, True), repeat=len(unknown)):
        gone = {i for i, out in zip(unknown, left_out, strict=True) if out}
        kept = [op for i, op in enumerate(small) if i not in gone]
        for order in itertools.permutations(kept):
            if any(b[0] != "info" and b[2] < a[1] for a, b in itertools.combinations(order, 2)):
                continue
            possible = {(0, "null")}
            for op in order:
                possible = {after for state in possible for after in states(state, op)}
            if possible:
                return True
    return False


def _recorded(number: int, op: CompactOp) -> list[Op]:
    kind, start, end, demanded, version, value = op
    got = None if value == "null" else value
    if kind == "read":
        return read(number, start, end, version, got)
    if kind == "refused":
        return call(number, start, end, "cas", "fail", key="x", value=f"new-{number}", cas=demanded, version=version, got=got)  # fmt: skip
    return write(number, start, end, demanded, version if kind == "ok" else None, value, outcome=kind)  # fmt: skip


@pytest.mark.slow
@settings(max_examples=5000 if selection.LONG else 500, deadline=None)
@given(small=small_histories())
def test_the_verdict_agrees_with_trying_every_order(small: list[CompactOp]) -> None:
    ops = history(*(_recorded(number, op) for number, op in enumerate(small)))
    assert (check_register(ops).valid is not False) is _brute_force(small)
