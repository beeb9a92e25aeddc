"""Table examples, and a comparison with a plain dict."""

import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.state.engine.table import (
    MAX_UNMERGED,
    OrderSpec,
    SumSpec,
    Table,
    TableSpec,
    between,
    ordered,
    prefixed,
    select,
    table_of,
    under,
    values,
)

Row = tuple[str, int]
SPEC: TableSpec[str, Row] = TableSpec(
    "rows",
    key_type=str,
    row_type=Row,
    indexes={"color": lambda row: row[0] or None, "odd": lambda row: row[1] % 2 or None},
    sums=SumSpec(
        kind=lambda row: row if row[0] else None,
        amounts=lambda row: (row[0], {"rows": 1, "number": row[1]}),
    ),
)
NUMBERED: TableSpec[str, tuple[int, str]] = TableSpec(
    "numbered",
    key_type=str,
    row_type=tuple[int, str],
    orders={"number": OrderSpec(place=lambda row: row, key=lambda place: place[1])},
)


def make_table(**rows: Row) -> Table[str, Row]:
    return table_of(SPEC, rows.items())


def test_rows_are_found_by_key_and_by_index() -> None:
    table = make_table(b=("red", 1), a=("red", 2), c=("", 3))
    assert table.get("a") == ("red", 2)
    assert table.get("z") is None
    assert list(values(table)) == [("red", 2), ("red", 1), ("", 3)]
    assert select(table, "color", "red") == [("red", 2), ("red", 1)]
    assert table.members("color", "blue") == []
    assert table.count("odd", 1) == 2


def test_row_without_an_index_key_is_not_indexed() -> None:
    assert make_table(c=("", 3)).members("color", "") == []


def test_the_keys_of_an_index_are_those_that_have_rows() -> None:
    table = make_table(b=("red", 1), a=("red", 2), c=("", 3))
    assert sorted(table.index_keys("color")) == ["red"]
    writer = table.writer()
    writer.delete("a")
    writer.delete("b")
    assert list(writer.commit().index_keys("color")) == []


def test_writer_does_not_change_its_base_version() -> None:
    table = make_table(a=("red", 1))
    writer = table.writer()
    writer.put("b", ("red", 2))
    writer.put("a", ("blue", 1))
    after = writer.commit()
    assert list(table.keys()) == ["a"]
    assert table.members("color", "red") == ["a"]
    assert list(after.keys()) == ["a", "b"]
    assert after.members("color", "red") == ["b"]
    assert after.members("color", "blue") == ["a"]


def test_a_writer_reads_its_own_writes() -> None:
    writer = make_table(a=("red", 1)).writer()
    writer.put("c", ("red", 3))
    assert writer.delete("a") == ("red", 1)
    assert writer.delete("a") is None
    writer.put("b", ("red", 2))
    assert list(writer.keys()) == ["b", "c"]
    assert writer.members("color", "red") == ["b", "c"]
    assert (writer.get("a"), len(writer)) == (None, 2)


def test_committed_version_does_not_see_later_writes() -> None:
    writer = make_table().writer()
    writer.put("a", ("red", 1))
    first = writer.commit()
    writer.put("b", ("red", 2))
    assert list(first.keys()) == ["a"]
    assert first.members("color", "red") == ["a"]
    assert list(writer.commit().keys()) == ["a", "b"]


def test_prefix_scan_returns_exactly_the_matching_keys() -> None:
    table = make_table(ab=("", 1), abc=("", 2), ac=("", 3), b=("", 4))
    assert [row[1] for row in prefixed(table, "ab")] == [1, 2]
    assert [row[1] for row in prefixed(table, "")] == [1, 2, 3, 4]
    assert list(prefixed(table, "x")) == []
    assert [row[1] for row in between(table, "abc", "b")] == [2, 3]


def test_tuple_keys_are_scanned_within_their_first_part() -> None:
    spec: TableSpec[tuple[str, str], int] = TableSpec("pairs", key_type=Any, row_type=int)
    table = table_of(spec, [(("a", "web"), 1), (("a", "wab"), 2), (("ab", "web"), 3)])
    assert list(under(table, "a")) == [2, 1]
    assert list(under(table, "a", "we")) == [1]


_KEYS = st.sampled_from(["a", "b", "c", "d", "e", "f"])
_WRITES = st.lists(
    st.tuples(
        _KEYS,
        st.one_of(st.none(), st.tuples(st.sampled_from(["", "red", "blue"]), st.integers(0, 3))),
    ),
    max_size=8,
)


_ROWS = st.dictionaries(_KEYS, st.tuples(st.sampled_from(["", "red"]), st.integers(0, 3)))


@pytest.mark.slow
@given(transactions=st.lists(st.tuples(_WRITES, _ROWS, st.booleans()), max_size=8))
def test_table_matches_a_dict_under_any_writes_and_listings(
    transactions: list[tuple[list[tuple[str, Row | None]], dict[str, Row], bool]],
) -> None:
    model: dict[str, Row] = {}
    table = make_table()
    versions: list[tuple[Table[str, Row], dict[str, Row]]] = []
    for writes, rows, listed in transactions:
        writer = table.writer()
        for key, row in writes:
            if row is None:
                assert writer.delete(key) == model.pop(key, None)
            else:
                assert writer.put(key, row) == model.get(key)
                model[key] = row
            assert writer.total("red").get("rows", 0) == sum(r[0] == "red" for r in model.values())
            if listed:
                assert list(writer.keys()) == sorted(model)
        fresh = {key: row for key, row in rows.items() if key not in model}
        writer.insert(fresh)
        model.update(fresh)
        table = writer.commit()
        if listed:
            assert list(table.keys()) == sorted(model)
        versions.append((table, dict(model)))
    for version, expected in versions:
        assert list(version.keys()) == sorted(expected)
        assert len(version) == len(expected)
        assert [version.get(k) for k in sorted(expected)] == [expected[k] for k in sorted(expected)]
        for name, index_of in SPEC.indexes.items():
            for index_key in ("red", "blue", 1):
                members = sorted(k for k, row in expected.items() if index_of(row) == index_key)
                assert version.members(name, index_key) == members
                assert version.count(name, index_key) == len(members)
        for color in ("red", "blue", ""):
            numbers = [row[1] for row in expected.values() if color and row[0] == color]
            sums = {"rows": len(numbers), "number": sum(numbers)}
            assert version.total(color) == {name: sum_ for name, sum_ in sums.items() if sum_}
            assert table_of(SPEC, expected.items()).total(color) == version.total(color)


def test_keys_stay_ordered_after_the_change_buffer_overflows() -> None:
    table = make_table()
    expected: set[str] = set()
    for number in range(40):
        if number % 7 == 0:
            assert list(table.keys()) == sorted(expected)
        writer = table.writer()
        for step in range(60):
            key = f"{(number * 37 + step * 11) % 500:03d}"
            if key in expected and step % 3 == 0:
                writer.delete(key)
                expected.discard(key)
            else:
                writer.put(key, ("", step))
                expected.add(key)
        table = writer.commit()
    assert list(table.keys()) == sorted(expected)


@given(
    transactions=st.lists(
        st.tuples(
            st.lists(st.tuples(_KEYS, st.none() | st.integers(0, 3)), max_size=6), st.booleans()
        ),
        max_size=6,
    )
)
def test_secondary_order_tracks_row_updates(
    transactions: list[tuple[list[tuple[str, int | None]], bool]],
) -> None:
    table, model = table_of(NUMBERED), {}
    for writes, listed in transactions:
        writer = table.writer()
        for key, number in writes:
            if number is None:
                writer.delete(key)
                model.pop(key, None)
            else:
                writer.put(key, (number, key))
                model[key] = (number, key)
            if listed:
                assert list(writer.places("number")) == sorted(model.values())
        writer.insert({"new": (9, "new")} if "new" not in model else {})
        model["new"] = (9, "new")
        table = writer.commit()
        if listed:
            assert list(ordered(table, NUMBERED, "number")) == sorted(model.values())
    assert list(ordered(table, NUMBERED, "number")) == sorted(model.values())


def test_every_version_has_its_own_order_after_many_unread_transactions() -> None:
    rng = random.Random(1)
    table, model, versions = table_of(NUMBERED), {}, []
    for _ in range(3 * MAX_UNMERGED):
        writer = table.writer()
        key = rng.choice("abcdef")
        if rng.random() < 0.3:
            writer.delete(key)
            model.pop(key, None)
        else:
            model[key] = (rng.randrange(3), key)
            writer.put(key, model[key])
        table = writer.commit()
        versions.append((table, dict(model)))
        # A write after the commit belongs to no version.
        writer.put("later", (0, "later"))
    rng.shuffle(versions)
    for table, model in versions:
        assert list(table.keys()) == sorted(model)
        assert list(table.places("number")) == sorted(model.values())


def test_indexes_share_the_set_of_rows_that_were_inserted_together() -> None:
    writer = make_table().writer()
    writer.insert({"a": ("red", 1), "b": ("red", 3), "c": ("blue", 2), "d": ("blue", 4)})
    table = writer.commit()
    assert table._indexes["color"]["red"] is table._indexes["odd"][1]
    writer.put("a", ("red", 2))
    writer.insert({"e": ("blue", 1), "f": ("blue", 3)})
    after = writer.commit()
    assert after.members("color", "red") == ["a", "b"]
    assert after.members("color", "blue") == ["c", "d", "e", "f"]
    assert after.members("odd", 1) == ["b", "e", "f"]
    assert table.members("odd", 1) == ["a", "b"]


TAGGED = TableSpec("tagged", key_type=str, row_type=str, multi_indexes={"letter": frozenset})


@given(
    st.lists(
        st.lists(st.tuples(_KEYS, st.none() | st.text("xyz", max_size=3)), max_size=6), max_size=5
    )
)
def test_a_multivalued_index_lists_a_row_under_each_of_its_keys(transactions):
    table, model = table_of(TAGGED), {}
    for writes in transactions:
        writer = table.writer()
        for key, text in writes:
            if text is None:
                writer.delete(key)
                model.pop(key, None)
                continue
            if key in model:
                writer.put(key, text)
            else:
                writer.insert({key: text})
            model[key] = text
        table = writer.commit()
        for letter in "xyz":
            expected = sorted(key for key, text in model.items() if letter in text)
            for version in (writer, table, table_of(TAGGED, model.items())):
                assert version.members("letter", letter) == expected
