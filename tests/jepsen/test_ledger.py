"""The ledger workload's verdicts on small histories."""

import pytest
from jepsen_style.workload.ledger import FencedLedger
from jepsen_style.workload.stack import StackLedger

from nomadpy.faults.history import SCALES, History, Op


@pytest.mark.parametrize(
    ("primaries", "stored", "verdicts"),
    [
        ("aab", [0, 1, 2], [True, True]),
        ("a?b", [0, 2], [True, True]),
        ("aab", [0, 2], [False, True]),
        ("a?b", [0, 1, 1, 2], [False, True]),
        ("aba", [0, 1, 2], [True, False]),
        ("aab", None, [False, True]),
        ("??", [], [None, None]),
    ],
)
def test_lost_writes_and_second_primaries_are_found(primaries, stored, verdicts):
    calls = [("write", primary, primary != "?") for primary in primaries]
    ops = []
    for number, (f, value, ok) in enumerate([*calls, ("read", stored, stored is not None)]):
        outcome = "ok" if ok else "info"
        ops.append(Op(time=2 * number, type="invoke", process=number, f=f, value=number))
        ops.append(Op(time=2 * number + 1, type=outcome, process=number, f=f, value=value))
    assert [result.valid for result in FencedLedger("").check(History(ops))] == verdicts


@pytest.mark.parametrize(
    ("losses", "stored", "is_valid"),
    [
        ([[1015, 1025]], [1, 3], True),
        ([[1015, 1025]], [1, 2, 3], True),
        ([], [1, 3], False),
        ([[1015, 1025]], [3], False),
        ([[1015, 1025]], [1], False),
        ([[1015, 1025]], [1, 2, 2, 3], False),
    ],
    ids=["announced", "kept", "unannounced", "before the copy", "after the host died", "twice"],
)
def test_a_stack_may_lose_only_the_writes_that_a_recovery_announced(losses, stored, is_valid):
    calls = [("write", "primary")] * 3 + [("losses", losses), ("read", stored)]
    ops = [Op(time=1, type="info", process=SCALES, f="clock", value=1001)]
    for number, (f, value) in enumerate(calls, 1):
        ops.append(Op(time=10 * number, type="invoke", process=number, f=f, value=number))
        ops.append(Op(time=10 * number + 1, type="ok", process=number, f=f, value=value))
    assert StackLedger("").check(History(ops))[0].valid is is_valid
