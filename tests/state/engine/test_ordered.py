"""Sorted keys and spans, against sorted lists."""

from unittest import mock

from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.state.engine import ordered
from nomadpy.state.engine.ordered import SortedKeys, Span

_KEYS = st.sets(st.integers(0, 60))


@given(start=_KEYS, later=st.lists(_KEYS, max_size=6), position=st.integers(-1, 61))
def test_sorted_keys_match_a_sorted_list_under_inserts_and_deletes(
    start: set[int], later: list[set[int]], position: int
) -> None:
    chunk, ordered.CHUNK = ordered.CHUNK, 3
    try:
        keys, model = SortedKeys.of(start), set(start)
        versions = [(keys, sorted(model))]
        for changes in later:
            keys = keys.changed([(change, change not in model) for change in changes])
            model ^= changes
            versions.append((keys, sorted(model)))
    finally:
        ordered.CHUNK = chunk
    for version, expected in versions:
        assert list(version) == expected
        assert len(version) == len(expected)
        assert list(version.rising(position)) == [item for item in expected if item >= position]
        assert list(version.falling(position)) == [
            item for item in reversed(expected) if item <= position
        ]
        assert list(version.falling()) == expected[::-1]


_BOUND = st.none() | st.integers(-1, 31)


@given(keys=st.sets(st.integers(0, 30)), low=_BOUND, high=_BOUND, start=_BOUND)
def test_a_span_has_the_rows_between_its_ends_in_both_directions(
    keys: set[int], low: int | None, high: int | None, start: int | None
) -> None:
    span = Span(SortedKeys.of(keys), lambda place: place * 10, low=low, high=high)
    inside = [
        key for key in sorted(keys) if (low is None or key >= low) and (high is None or key < high)
    ]
    assert list(span) == [key * 10 for key in inside]
    rising = [key * 10 for key in inside if start is None or key >= start]
    falling = [key * 10 for key in reversed(inside) if start is None or key <= start]
    assert list(span.rows(start)) == rising
    assert list(span.rows(start, falling=True)) == falling
    odd = span.where(lambda row: row % 20 == 10).where(lambda row: row != 30)
    assert list(odd) == [row for row in span if row % 20 == 10 and row != 30]


def test_a_page_reads_only_its_own_rows() -> None:
    read: list[int] = []
    span = Span(SortedKeys.of(range(10_000)), lambda place: read.append(place) or place)
    rows = span.rows(5_000)
    assert [next(rows) for _ in range(3)] == read == [5_000, 5_001, 5_002]


@settings(max_examples=30)
@given(st.lists(st.tuples(st.sets(st.integers(0, 80), max_size=6), st.booleans()), min_size=30))
def test_small_changes_merge_correctly_on_every_read(steps) -> None:
    with mock.patch.multiple(ordered, CHUNK=4, MAX_NOTED=5):
        model = set(range(20, 60, 2))
        keys = SortedKeys.of(model)
        for changes, read in steps:
            keys = keys.changed([(change, change not in model) for change in changes])
            model ^= changes
            assert len(keys) == len(model)
            for sort_key in changes if read else ():
                assert next(keys.rising(sort_key), None) == min(
                    (item for item in model if item >= sort_key), default=None
                )
                assert next(keys.falling(sort_key), None) == max(
                    (item for item in model if item <= sort_key), default=None
                )
        assert list(keys) == sorted(model)
