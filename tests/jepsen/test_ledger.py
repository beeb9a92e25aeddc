"""The ledger workload's verdicts on small histories."""

import pytest
from jepsen_style.workload.ledger import FencedLedger

from nomadpy.faults.history import History, Op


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
