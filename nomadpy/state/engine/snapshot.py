"""The state at one index, as an immutable value."""

from typing import Any

from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.table import Rows, Table, TableSpec, select
from nomadpy.state.reads import Reads


class Snapshot(Reads):
    """The whole state at one index. It is immutable, free to create, and safe to read from any thread."""

    __slots__ = ("_index", "_table_indexes", "_tables", "schema")

    def __init__(
        self,
        index: int,
        tables: dict[str, Table[Any, Any]],
        table_indexes: dict[str, int],
        schema: Schema,
    ) -> None:
        self.schema = schema
        self._index = index
        self._tables = tables
        self._table_indexes = table_indexes

    @property
    def index(self) -> int:
        """The index of the last applied entry."""
        return self._index

    @property
    def tables(self) -> dict[str, Table[Any, Any]]:
        """All tables by name. Callers must not modify it."""
        return self._tables

    @property
    def table_indexes(self) -> dict[str, int]:
        """The index of each table. Callers must not modify it."""
        return self._table_indexes

    def with_tables(self, tables: dict[str, Table[Any, Any]]) -> Snapshot:
        """Return this state with some tables replaced, and with the same indexes."""
        return Snapshot(self._index, self._tables | tables, self._table_indexes, self.schema)

    def rows[K, V](self, spec: TableSpec[K, V]) -> Rows[K, V]:
        """One table."""
        return self._tables[spec.name]

    def live[K, V](self, spec: TableSpec[K, V]) -> list[V]:
        """Return the non-terminal evaluations, deployments or allocations, by job, without reading the rest."""
        table = self._tables[spec.name]
        jobs = sorted(table.index_keys("live_job"))
        return [row for job in jobs for row in select(table, "live_job", job)]

    def table_index(self, *tables: str) -> int:
        """The highest index at which any of these tables was written."""
        return max((self._table_indexes[name] for name in tables), default=0)
