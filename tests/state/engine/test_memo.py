"""A memo returns what its function would, and calls it only after something that it read has changed."""

import random

import pytest

from nomadpy.state.engine.memo import Memo
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableSpec, select, table_of, values

NUMBERS = TableSpec("numbers", key_type=int, row_type=int, indexes={"rest": lambda row: row % 3})
READS = {
    "key": lambda reads, n: reads.rows(NUMBERS).get(n),
    "index": lambda reads, n: select(reads.rows(NUMBERS), "rest", n),
    "count": lambda reads, n: reads.rows(NUMBERS).count("rest", n),
    "length": lambda reads, _: len(reads.rows(NUMBERS)),
    "scan": lambda reads, _: list(values(reads.rows(NUMBERS))),
    "table index": lambda reads, _: reads.table_index("numbers"),
}


def state(rows, index=1):
    return Snapshot(
        index, {"numbers": table_of(NUMBERS, rows.items())}, {"numbers": index}, Schema()
    )


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_results_follow_random_changes(read):
    memo, rows, chance = Memo(read), {}, random.Random(1)
    for index in range(200):
        rows[chance.randrange(6)] = chance.randrange(9)
        rows.pop(chance.randrange(12), None)
        snapshot, arguments = state(rows, index), {0: 0, 1: 1, 2: chance.randrange(3)}
        assert memo.map(snapshot, arguments) == [read(snapshot, n) for n in arguments.values()]


def test_only_changed_and_dropped_entries_are_computed_again():
    calls = []
    memo = Memo(lambda reads, n: calls.append(n) or READS["key"](reads, n))
    memo.map(state({1: 1, 2: 2}), {1: 1, 2: 2, 3: 3})
    memo.map(state({1: 1, 2: 5}), {1: 1, 2: 2})
    memo.map(state({1: 1, 2: 5}), {1: 1, 2: 2, 3: 3})
    assert calls == [1, 2, 3, 2, 3]
