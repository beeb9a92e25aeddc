"""The changes of one log entry: written to copies of the tables, and committed together."""

from collections.abc import Callable
from types import TracebackType
from typing import Any, cast

from msgspec.structs import replace

from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Rows, TableSpec, TableWriter
from nomadpy.state.reads import Reads


class Transaction(Reads):
    """Changes at one index, invisible to other reads until they are committed. Reads see its own writes."""

    __slots__ = (
        "_base",
        "_changes",
        "_commit",
        "_tables",
        "_writers",
        "command",
        "index",
        "now_ns",
        "schema",
    )

    def __init__(
        self, base: Snapshot, index: int, now_ns: int, command: str, commit: Commit
    ) -> None:
        """command: the name of the entry's command. commit: called when the `with` block ends without an exception."""
        self._commit = commit
        self._base = base
        self._tables = base.tables
        self._writers: dict[str, TableWriter[Any, Any]] = {}
        self._changes: dict[tuple[str, Any], Change] = {}
        self.schema = base.schema
        self.index = index
        self.now_ns = now_ns
        self.command = command

    def rows[K, V](self, spec: TableSpec[K, V]) -> Rows[K, V]:
        """One table, including this transaction's writes."""
        writer = self._writers.get(spec.name)
        return self._tables[spec.name] if writer is None else writer

    def table_index(self, *tables: str) -> int:
        """The highest index at which any of these tables was written, this transaction included."""
        written = any(name in self._writers for name in tables)
        return self.index if written else self._base.table_index(*tables)

    def put[K, V](self, spec: TableSpec[K, V], key: K, row: V) -> None:
        """Insert or replace a row."""
        before = self._writer(spec).put(key, row)
        self._note(spec.name, key, before, row)

    def upsert[K, V](self, spec: TableSpec[K, V], key: K, row: V) -> None:
        """Like `put`, but set the row's `modify_index`, and keep the `create_index` of the row that it replaces."""
        before: Any = self.rows(spec).get(key)
        created = self.index if before is None else before.create_index
        self.put(spec, key, replace(cast(Any, row), create_index=created, modify_index=self.index))

    def insert[K, V](self, spec: TableSpec[K, V], rows: dict[K, V]) -> None:
        """Insert rows under keys that the table does not have."""
        if not rows:
            return
        self._writer(spec).insert(rows)
        name, changes = spec.name, self._changes
        for key, row in rows.items():
            row_key = (name, key)
            first = changes.get(row_key)
            before = None if first is None else first.before
            changes[row_key] = Change(name, key, before, row)

    def delete[K, V](self, spec: TableSpec[K, V], key: K) -> V | None:
        """Remove a row and return it; None when there was none."""
        if self.rows(spec).get(key) is None:
            return None
        before = self._writer(spec).delete(key)
        self._note(spec.name, key, before, None)
        return before

    def changes(self) -> list[Change]:
        """Return the changes so far, one per row, in order of first write."""
        return [c for c in self._changes.values() if c.before is not c.after]

    def changes_to[K, V](self, spec: TableSpec[K, V]) -> list[Change]:
        """Like `changes`, for one table."""
        name = spec.name
        if name not in self._writers:
            return []
        return [c for c in self._changes.values() if c.table == name and c.before is not c.after]

    def __enter__(self) -> Transaction:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            self._commit(self, self._writers)

    def _writer[K, V](self, spec: TableSpec[K, V]) -> TableWriter[K, V]:
        writer = self._writers.get(spec.name)
        if writer is None:
            writer = self._writers[spec.name] = self._tables[spec.name].writer()
        return writer

    def _note(self, table: str, key: Any, before: Any, after: Any) -> None:
        first = self._changes.get((table, key))
        self._changes[(table, key)] = Change(
            table, key, before if first is None else first.before, after
        )


Commit = Callable[[Transaction, dict[str, TableWriter[Any, Any]]], None]
