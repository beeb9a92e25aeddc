"""Freeing a state in pieces."""

import weakref

from nomadpy.state.engine.incremental_free import release


class Row:
    pass


def test_rows_are_freed_one_by_one_and_shared_ones_stay():
    shared = [Row()]
    held = [{"shared": shared, "own": [Row() for _ in range(5)]}]
    waiting = []
    refs = [weakref.ref(row, lambda _: waiting.append(len(held))) for row in held[0]["own"]]
    release(held)
    assert not any(ref() for ref in refs)
    assert len(set(waiting)) == 5
    assert len(shared) == 1
