"""An immutable table with secondary indexes, sorted keys and running sums, and its transactional writer.

Rows are stored in a persistent hash trie, so a table version is one pointer, and a transaction shares everything that it does
not change. A secondary index maps index keys to persistent sets of row keys. Reads sort by key, so nothing depends on hash
order. Sorted orders (ordered.py) are built on first use, and later readers merge inserts and deletes into them.

With 50,000 rows (bench/state.py), one write costs 0.4 us and a thousand cost 0.5 ms. Copying a dict costs 0.14 ms even for one
write, and every transaction would pay that for each index. Sorting all keys costs 35 ms once, and a listing 40 ms.
"""

import itertools
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from nomadpy.state.engine.hash_trie import Map, MapMutation
from nomadpy.state.engine.ordered import SortedKeys, Span

IndexKey = Hashable
IndexOf = Callable[[Any], IndexKey | None]
"""Returns a row's index key, or None to leave the row out of the index."""
MultiIndexOf = Callable[[Any], frozenset[IndexKey]]
"""Returns all of a row's keys in a multivalued index."""

LAST_CHARACTER = "\U0010ffff"
"""Appended to a prefix, sorts after every string with that prefix."""

_Members = Map[Any, None]
_NO_MEMBERS: _Members = Map()

Amounts = Mapping[str, int]
"""Amounts by name. A missing name means 0."""
_NOTHING: Amounts = {}


class OrderSpec(NamedTuple):
    """A secondary sort order. Each row must have a unique position in it."""

    place: Callable[[Any], Any]
    """Returns a row's sort key as a tuple, or None to leave the row out of the order."""
    key: Callable[[Any], Any]
    """Returns the row key for a sort key."""


class SumSpec(NamedTuple):
    """Amounts that are summed over a table's rows by group, such as usage per namespace."""

    kind: Callable[[Any], Hashable | None]
    """Rows of one kind have the same group and the same amounts, which are then computed once. None: a row is not counted."""
    amounts: Callable[[Any], tuple[Hashable, Amounts]]
    """The group and the amounts of a row that is counted."""


class TableSpec[K: Hashable, V]:
    """A table's name, types, indexes and sums.

    msgspec decodes rows and keys as `row_type` and `key_type`. `first_index` is the table's index before its first write.
    `multi_indexes` are read like `indexes`, but cannot be watched. `is_plain` marks a table that is written often, from which
    nothing is derived.
    """

    __slots__ = (
        "first_index",
        "indexes",
        "is_plain",
        "key_type",
        "multi_indexes",
        "name",
        "orders",
        "row_type",
        "sums",
    )

    def __init__(
        self,
        name: str,
        *,
        key_type: Any,
        row_type: Any,
        indexes: Mapping[str, IndexOf] | None = None,
        multi_indexes: Mapping[str, MultiIndexOf] | None = None,
        orders: Mapping[str, OrderSpec] | None = None,
        sums: SumSpec | None = None,
        first_index: int = 0,
        is_plain: bool = False,
    ) -> None:
        self.name = name
        self.key_type = key_type
        self.row_type = row_type
        self.indexes: dict[str, IndexOf] = dict(indexes or {})
        self.multi_indexes: dict[str, MultiIndexOf] = dict(multi_indexes or {})
        self.orders: dict[str, OrderSpec] = dict(orders or {})
        self.sums = sums
        self.first_index = first_index
        self.is_plain = is_plain


class Rows[K: Hashable, V](Protocol):
    """The read interface of a table, either committed or within a transaction."""

    def get(self, key: K) -> V | None:
        """Return the row, or None."""
        ...

    def __len__(self) -> int: ...

    def keys(self) -> SortedKeys[K]:
        """All keys in order."""
        ...

    def places(self, order: str) -> SortedKeys[Any]:
        """All sort keys of a secondary order."""
        ...

    def members(self, index: str, index_key: IndexKey) -> Sequence[K]:
        """Keys of the rows under one index key, in order."""
        ...

    def count(self, index: str, index_key: IndexKey) -> int:
        """How many rows are under one index key."""
        ...

    def total(self, group: Hashable) -> Amounts:
        """One group's sums. Callers must not modify them."""
        ...


def values[K: Hashable, V](rows: Rows[K, V]) -> Span[V]:
    """All rows in key order."""
    return Span(rows.keys(), rows.get)  # type: ignore[arg-type]


def select[K: Hashable, V](rows: Rows[K, V], index: str, index_key: IndexKey) -> list[V]:
    """The rows under one index key, in key order."""
    return list(map(rows.get, rows.members(index, index_key)))  # type: ignore[arg-type]


def selected[K: Hashable, V](rows: Rows[K, V], index: str, index_key: IndexKey) -> Span[V]:
    """Like `select`, but reads rows lazily."""
    members = list(rows.members(index, index_key))
    return Span(SortedKeys([members] if members else []), rows.get)  # type: ignore[arg-type]


def between[K: Hashable, V](rows: Rows[K, V], low: Any, high: Any) -> Span[V]:
    """Rows with low <= key < high, in key order."""
    return Span(rows.keys(), rows.get, low=low, high=high)  # type: ignore[arg-type]


def ordered[K: Hashable, V](rows: Rows[K, V], spec: TableSpec[K, V], order: str) -> Span[V]:
    """All rows in a secondary order."""
    get, key = rows.get, spec.orders[order].key
    return Span(rows.places(order), lambda place: get(key(place)))  # type: ignore[arg-type, return-value]


class _Unmerged(msgspec.Struct, frozen=True, gc=False):
    """One transaction's changes to a sort order, linked to the earlier ones. `total` counts the changes in all of them."""

    changes: dict[Any, bool]
    earlier: _Unmerged | None
    total: int


class _Order[K: Hashable]:
    """The sort order of one table version, stored as an older order plus the changes since.

    The first reader merges them, and later versions start from that result. A writer also merges after MAX_UNMERGED changes,
    which bounds a reader's wait.
    """

    __slots__ = ("_state",)

    def __init__(self, base: SortedKeys[K] | None, unmerged: _Unmerged | None = None) -> None:
        # One attribute, so that a reader in another thread sees a matching pair.
        self._state = (base, unmerged)

    def places(self, everything: Callable[[], Iterable[K]]) -> SortedKeys[K]:
        """Return all sort keys in order. everything: yields them in arbitrary order."""
        base, unmerged = self._state
        if base is not None and unmerged is None:
            return base
        merged = SortedKeys.of(everything()) if base is None else _merge(base, unmerged)
        self._state = (merged, None)
        return merged

    def changed(self, changes: dict[K, bool]) -> _Order[K]:
        """Return the order with sort keys added (True) or removed (False)."""
        base, unmerged = self._state
        if base is None:
            return _Order(None)
        total = len(changes) + (0 if unmerged is None else unmerged.total)
        if total > MAX_UNMERGED:
            return _Order(_merge(base, unmerged).changed(changes.items()))
        return _Order(base, _Unmerged(changes.copy(), unmerged, total))


def _merge[K: Hashable](base: SortedKeys[K], unmerged: _Unmerged | None) -> SortedKeys[K]:
    # A sort key's changes alternate between adding and removing it, so pairs cancel out in either direction.
    net: dict[K, bool] = {}
    while unmerged is not None:
        for sort_key, present in unmerged.changes.items():
            if net.pop(sort_key, None) is None:
                net[sort_key] = present
        unmerged = unmerged.earlier
    return base.changed(net.items()) if net else base


MAX_UNMERGED = 192
_NO_KEYS: SortedKeys[Any] = SortedKeys([])
_BY_KEY = ""
"""The name of the primary key order."""


class Table[K: Hashable, V]:
    """An immutable version of a table. `writer()` starts the next one."""

    __slots__ = ("_indexes", "_orders", "_rows", "_sums", "spec")

    def __init__(
        self,
        spec: TableSpec[K, V],
        rows: Map[K, V],
        indexes: dict[str, Map[Any, _Members]],
        orders: dict[str, _Order[Any]],
        sums: Map[Any, Amounts],
    ) -> None:
        self.spec = spec
        self._rows = rows
        self._indexes = indexes
        self._orders = orders
        self._sums = sums

    @staticmethod
    def of(spec: TableSpec[K, V], rows: Mapping[K, V]) -> Table[K, V]:
        """A table with these rows."""
        indexes: dict[str, Map[Any, _Members]] = {}
        for name, index_of in spec.indexes.items():
            groups: dict[Any, dict[Any, None]] = {}
            for key, row in rows.items():
                index_key = index_of(row)
                if index_key is not None:
                    groups.setdefault(index_key, {})[key] = None
            indexes[name] = Map({k: Map(v) for k, v in groups.items()})
        for name, keys_of in spec.multi_indexes.items():
            groups = {}
            for key, row in rows.items():
                for index_key in keys_of(row):
                    groups.setdefault(index_key, {})[key] = None
            indexes[name] = Map({k: Map(v) for k, v in groups.items()})
        base = None if rows else _NO_KEYS
        orders = {name: _Order[Any](base) for name in (_BY_KEY, *spec.orders)}
        sums: dict[Any, dict[str, int]] = {}
        if spec.sums is not None:
            for group, amounts, count in _by_kind(spec.sums, rows.values()):
                _add(sums.setdefault(group, {}), amounts, count)
        totals = {
            group: remaining
            for group, total in sums.items()
            if (remaining := _without_zeros(total))
        }
        return Table(spec, Map(rows), indexes, orders, Map(totals))

    def get(self, key: K) -> V | None:
        """Return the row, or None."""
        return self._rows.get(key)

    def __len__(self) -> int:
        return len(self._rows)

    def keys(self) -> SortedKeys[K]:
        """All keys in order."""
        return self._orders[_BY_KEY].places(self._rows.keys)

    def places(self, order: str) -> SortedKeys[Any]:
        """All sort keys of a secondary order."""
        sort_key = self.spec.orders[order].place
        return self._orders[order].places(lambda: filter(None, map(sort_key, self._rows.values())))

    def items(self) -> Iterator[tuple[K, V]]:
        """All keys and rows, unsorted."""
        return iter(self._rows.items())

    def members(self, index: str, index_key: IndexKey) -> Sequence[K]:
        """Keys of the rows under one index key, in order."""
        members = self._indexes[index].get(index_key)
        return sorted(members) if members else []

    def count(self, index: str, index_key: IndexKey) -> int:
        """How many rows are under one index key."""
        return len(self._indexes[index].get(index_key, _NO_MEMBERS))

    def unordered(self, index: str, index_key: IndexKey) -> Iterator[V]:
        """The rows under one index key, unsorted, so that reading the first few is cheap."""
        return (self._rows[key] for key in self._indexes[index].get(index_key, _NO_MEMBERS))

    def index_keys(self, index: str) -> Iterator[Any]:
        """The index keys that have rows, unsorted."""
        return (key for key, members in self._indexes[index].items() if members)

    def total(self, group: Hashable) -> Amounts:
        """One group's sums. Callers must not modify them."""
        return self._sums.get(group, _NOTHING)

    def writer(self) -> TableWriter[K, V]:
        """A mutable view that leaves this version as it is."""
        return TableWriter(self.spec, self._rows, self._indexes, self._orders, self._sums)


class TableWriter[K: Hashable, V]:
    """A transaction's changes to one table. Reads see its own writes."""

    __slots__ = (
        "_amounts",
        "_indexes",
        "_key_changes",
        "_members",
        "_moved",
        "_open",
        "_orders",
        "_rows",
        "_sorted",
        "_sums",
        "_totals",
        "spec",
    )

    def __init__(
        self,
        spec: TableSpec[K, V],
        rows: Map[K, V],
        indexes: dict[str, Map[Any, _Members]],
        orders: dict[str, _Order[Any]],
        sums: Map[Any, Amounts],
    ) -> None:
        self.spec = spec
        self._rows = rows.mutate()
        self._indexes = indexes
        self._orders = orders
        self._sums = sums
        # The sums of the groups that this transaction changed.
        self._totals: dict[Any, dict[str, int]] = {}
        # Keep a row of each kind alive, because a kind can contain the id() of one of its objects.
        self._amounts: dict[Hashable, tuple[V | None, Hashable, Amounts]] = {}
        # The sets that this transaction changed, by index and index key.
        self._members: dict[str, dict[Any, _Members]] = defaultdict(dict)
        # Those that it changed again. A plan adds thousands of keys to one set, which is cheaper in place.
        self._open: dict[str, dict[Any, MapMutation[Any, None]]] = defaultdict(dict)
        self._key_changes: dict[K, bool] = {}
        # The same for the sort keys of secondary orders.
        self._moved: dict[str, dict[Any, bool]] = defaultdict(dict)
        self._sorted: tuple[int, Table[K, V]] | None = None

    def get(self, key: K) -> V | None:
        """Return the row, or None."""
        return self._rows.get(key)

    def __len__(self) -> int:
        return len(self._rows)

    def put(self, key: K, row: V) -> V | None:
        """Insert or replace a row; return the one it replaces."""
        before = self._rows.get(key)
        if before is row:
            return before
        self._rows[key] = row
        for name, index_of in self.spec.indexes.items():
            new = index_of(row)
            if before is not None:
                old = index_of(before)
                if old == new:
                    continue
                if old is not None:
                    self._change(name, old, key, present=False)
            if new is not None:
                self._change(name, new, key, present=True)
        if self.spec.multi_indexes:
            self._update_multi_indexes(key, before, row)
        for name, order in self.spec.orders.items():
            sort_key = order.place(row)
            old_key = None if before is None else order.place(before)
            if old_key == sort_key:
                continue
            if old_key is not None:
                _toggle(self._moved[name], old_key, present=False)
            if sort_key is not None:
                _toggle(self._moved[name], sort_key, present=True)
        if before is None:
            self._mark(key, present=True)
        if self.spec.sums is not None:
            self._move_sums(self.spec.sums, before, row)
        return before

    def insert(self, rows: dict[K, V]) -> None:
        """Insert rows with new keys, at half the cost of calling `put` for each."""
        self._rows.update(rows)
        self._index_new(rows)
        if self.spec.multi_indexes:
            for key, row in rows.items():
                self._update_multi_indexes(key, None, row)
        for name, order in self.spec.orders.items():
            for sort_key in filter(None, map(order.place, rows.values())):
                _toggle(self._moved[name], sort_key, present=True)
        if self.spec.sums is not None:
            for group, amounts, count in _by_kind(self.spec.sums, rows.values()):
                _add(self._total(group), amounts, count)
        if self._key_changes.keys().isdisjoint(rows):
            self._key_changes.update(dict.fromkeys(rows, True))
        else:
            for key in rows:
                self._mark(key, present=True)

    def delete(self, key: K) -> V | None:
        """Remove a row; return it, or None when there was none."""
        before = self._rows.get(key)
        if before is None:
            return None
        del self._rows[key]
        for name, index_of in self.spec.indexes.items():
            old = index_of(before)
            if old is not None:
                self._change(name, old, key, present=False)
        if self.spec.multi_indexes:
            self._update_multi_indexes(key, before, None)
        for name, order in self.spec.orders.items():
            if (sort_key := order.place(before)) is not None:
                _toggle(self._moved[name], sort_key, present=False)
        self._mark(key, present=False)
        if self.spec.sums is not None:
            self._move_sums(self.spec.sums, before, None)
        return before

    def keys(self) -> SortedKeys[K]:
        """All keys in order."""
        stamp = len(self._key_changes)
        if self._sorted is None or self._sorted[0] != stamp:
            # Rare in a transaction, so a fresh version is good enough.
            self._sorted = (stamp, self.commit())
        return self._sorted[1].keys()

    def places(self, order: str) -> SortedKeys[Any]:
        """All sort keys of a secondary order."""
        return self.commit().places(order)

    def members(self, index: str, index_key: IndexKey) -> Sequence[K]:
        """Keys of the rows under one index key, in order."""
        return sorted(self._set(index, index_key))

    def count(self, index: str, index_key: IndexKey) -> int:
        """How many rows are under one index key."""
        return len(self._set(index, index_key))

    def total(self, group: Hashable) -> Amounts:
        """One group's sums. Callers must not modify them."""
        changed = self._totals.get(group)
        return self._sums.get(group, _NOTHING) if changed is None else changed

    def commit(self) -> Table[K, V]:
        """Return the next version. The writer stays usable, and later writes do not affect the result."""
        rows = self._rows.finish()
        self._rows = rows.mutate()
        for name, opened in self._open.items():
            for index_key, mutating in opened.items():
                self._members[name][index_key] = mutating.finish()
        self._open.clear()
        indexes = dict(self._indexes)
        for name, changed in self._members.items():
            if not changed:
                continue
            mutation = self._indexes[name].mutate()
            for index_key, members in changed.items():
                if members:
                    mutation[index_key] = members
                elif index_key in mutation:
                    del mutation[index_key]
            indexes[name] = mutation.finish()
        orders = dict(self._orders)
        for name, changes in ((_BY_KEY, self._key_changes), *self._moved.items()):
            if changes:
                orders[name] = orders[name].changed(changes)
        sums = self._sums
        if self._totals:
            changed_sums = sums.mutate()
            for group, total in self._totals.items():
                remaining = _without_zeros(total)
                if remaining:
                    changed_sums[group] = remaining
                elif group in changed_sums:
                    del changed_sums[group]
            sums = changed_sums.finish()
        return Table(self.spec, rows, indexes, orders, sums)

    def _index_new(self, rows: dict[K, V]) -> None:
        """Add new rows to the indexes.

        A plan's rows are adjacent and have the same job, evaluation and deployment. Indexes that add the same rows to
        the same set share the result.
        """
        keys = list(rows)
        # Maps a set's id() and a range of `keys` to that set, which keeps the ID valid, and the set with those keys added.
        cache: dict[tuple[int, int, int], tuple[_Members, _Members]] = {}
        for name, index_of in self.spec.indexes.items():
            end = 0
            for index_key, run in itertools.groupby(map(index_of, rows.values())):
                start, end = end, end + len(list(run))
                if index_key is None:
                    continue
                if end - start == 1:
                    self._change(name, index_key, keys[start], present=True)
                    continue
                before = self._set(name, index_key)
                addition = (id(before), start, end)
                if addition not in cache:
                    cache[addition] = (before, before.update(dict.fromkeys(keys[start:end])))
                self._members[name][index_key] = cache[addition][1]

    def _update_multi_indexes(self, key: K, before: V | None, after: V | None) -> None:
        for name, keys_of in self.spec.multi_indexes.items():
            old = frozenset() if before is None else keys_of(before)
            new = frozenset() if after is None else keys_of(after)
            for index_key in old ^ new:
                self._change(name, index_key, key, present=index_key in new)

    def _move_sums(self, spec: SumSpec, before: V | None, after: V | None) -> None:
        """Subtract the old row's amounts from its group, and add the new row's."""
        old = None if before is None else spec.kind(before)
        new = None if after is None else spec.kind(after)
        if old == new:
            return
        for row, kind, delta in ((before, old, -1), (after, new, 1)):
            if kind is not None:
                if kind not in self._amounts:
                    self._amounts[kind] = (row, *spec.amounts(row))
                _, group, amounts = self._amounts[kind]
                _add(self._total(group), amounts, delta)

    def _total(self, group: Hashable) -> dict[str, int]:
        total = self._totals.get(group)
        if total is None:
            total = self._totals[group] = dict(self._sums.get(group, _NOTHING))
        return total

    def _set(self, index: str, index_key: IndexKey) -> _Members:
        if (opened := self._open[index].pop(index_key, None)) is not None:
            self._members[index][index_key] = opened.finish()
        changed = self._members[index].get(index_key)
        if changed is not None:
            return changed
        return self._indexes[index].get(index_key, _NO_MEMBERS)

    def _change(self, index: str, index_key: IndexKey, key: K, *, present: bool) -> None:
        changed = self._members[index]
        if index_key not in changed:
            # Most transactions change a set only once, which is cheaper without opening it.
            members = self._indexes[index].get(index_key, _NO_MEMBERS)
            changed[index_key] = members.set(key, None) if present else members.delete(key)
        elif present:
            self._opened(index, index_key)[key] = None
        else:
            del self._opened(index, index_key)[key]

    def _opened(self, index: str, index_key: IndexKey) -> MapMutation[Any, None]:
        members = self._open[index].get(index_key)
        if members is None:
            members = self._open[index][index_key] = self._set(index, index_key).mutate()
        return members

    def _mark(self, key: K, *, present: bool) -> None:
        if not _toggle(self._key_changes, key, present=present):
            self._sorted = None


def _by_kind(spec: SumSpec, rows: Iterable[Any]) -> Iterator[tuple[Hashable, Amounts, int]]:
    """Group, amounts and number of the rows of each kind."""
    kinds: dict[Hashable, list[Any]] = {}
    for row in rows:
        kind = spec.kind(row)
        if kind is not None:
            kinds.setdefault(kind, [row, 0])[1] += 1
    for row, count in kinds.values():
        yield *spec.amounts(row), count


def _add(total: dict[str, int], amounts: Amounts, by: int) -> None:
    for name, amount in amounts.items():
        total[name] = total.get(name, 0) + by * amount


def _without_zeros(total: Amounts) -> Amounts:
    return {name: amount for name, amount in total.items() if amount}


def _toggle(changes: dict[Any, bool], sort_key: Any, *, present: bool) -> bool:
    """Record a change and return True, or return False if it cancels an earlier change in the transaction."""
    if sort_key in changes:
        del changes[sort_key]
        return False
    changes[sort_key] = present
    return True


def prefixed[V](rows: Rows[str, V], prefix: str) -> Span[V]:
    """Rows whose string key starts with `prefix`, in key order."""
    if not prefix:
        return values(rows)
    return between(rows, prefix, prefix + LAST_CHARACTER)


def under[V](rows: Rows[Any, V], first: str, prefix: str = "") -> Span[V]:
    """Rows whose key is `first` and a string that starts with `prefix`, in key order."""
    return between(rows, (first, prefix), (first, prefix + LAST_CHARACTER))


def table_of[K: Hashable, V](
    spec: TableSpec[K, V], rows: Iterable[tuple[K, V]] = ()
) -> Table[K, V]:
    """A table with these rows; a key given twice keeps its last row."""
    return Table.of(spec, dict(rows))
