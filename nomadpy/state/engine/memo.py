"""Reuse the results of a pure function of the state for as long as the rows that it read are unchanged."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple, cast

from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Rows, TableSpec
from nomadpy.state.reads import Reads

MAX_ENTRIES = 10_000
"""An entry takes about 1 kB, so larger sets are not remembered."""


class _Inputs:
    """What one call read. Only lookups by key or index key are tracked; any other read makes it incomplete."""

    __slots__ = ("is_complete", "members", "rows")

    def __init__(self) -> None:
        self.rows: dict[tuple[str, Any], object] = {}
        self.members: dict[tuple[str, str, Hashable], Sequence[Any]] = {}
        self.is_complete = True

    def match(self, tables: Mapping[str, Rows[Any, Any]]) -> bool:
        for (table, key), row in self.rows.items():
            if tables[table].get(key) is not row:
                return False
        for (table, index, key), members in self.members.items():
            if tables[table].members(index, key) != members:
                return False
        return self.is_complete


class _RecordedRows:
    def __init__(self, name: str, rows: Rows[Any, Any], inputs: _Inputs) -> None:
        self._name, self._rows, self._inputs = name, rows, inputs

    def get(self, key: Hashable) -> object:
        row = self._inputs.rows[self._name, key] = self._rows.get(key)
        return row

    def members(self, index: str, key: Hashable) -> Sequence[Any]:
        members = self._inputs.members[self._name, index, key] = self._rows.members(index, key)
        return members

    def __len__(self) -> int:
        self._inputs.is_complete = False
        return len(self._rows)

    def __getattr__(self, name: str) -> Any:
        self._inputs.is_complete = False
        return getattr(self._rows, name)


class _RecordedReads(Reads):
    def __init__(self, snapshot: Snapshot, inputs: _Inputs) -> None:
        self._snapshot, self._inputs = snapshot, inputs
        self.schema = snapshot.schema

    def rows[K, V](self, spec: TableSpec[K, V]) -> Rows[K, V]:
        return cast("Rows[K, V]", _RecordedRows(spec.name, self._snapshot.rows(spec), self._inputs))

    def table_index(self, *tables: str) -> int:
        self._inputs.is_complete = False
        return self._snapshot.table_index(*tables)


class _Entry(NamedTuple):
    argument: Any
    inputs: _Inputs
    result: Any


class Memo[A, V]:
    """Remembers the results of the latest `map`. They are shared, so they must be neither lazy nor modified."""

    def __init__(self, function: Callable[[Reads, A], V]) -> None:
        self._function = function
        self._entries: dict[Any, _Entry] = {}

    def map(self, snapshot: Snapshot, arguments: Mapping[Any, A]) -> list[V]:
        """Return the result for each argument. The keys only pair the arguments with those of the previous call."""
        if len(arguments) > MAX_ENTRIES:
            self._entries = {}
            return [self._function(snapshot, argument) for argument in arguments.values()]
        known, entries, tables = self._entries, {}, snapshot.tables
        for key, argument in arguments.items():
            entry = known.get(key)
            if entry is None or entry.argument != argument or not entry.inputs.match(tables):
                inputs = _Inputs()
                result = self._function(_RecordedReads(snapshot, inputs), argument)
                entry = _Entry(argument, inputs, result)
            entries[key] = entry
        self._entries = entries
        return [entry.result for entry in entries.values()]


class SingleMemo[V]:
    """A Memo for a function without an argument."""

    def __init__(self, function: Callable[[Reads], V]) -> None:
        self._memo: Memo[None, V] = Memo(lambda reads, _: function(reads))

    def get(self, snapshot: Snapshot) -> V:
        """Return the function's result."""
        return self._memo.map(snapshot, {None: None})[0]
