"""The state store: transactions advance it, and snapshots preserve earlier versions.

    with store.transaction(index, now_ns) as tx:
        nodes.register(tx, node)

Exiting the block commits: derived rows (derive.py) are written in the same transaction, the store advances to
`index`, subscribers get one ChangeSet, and watches fire. An exception rolls everything back and propagates.
"""

from collections.abc import Iterable
from typing import Any

from nomadpy.state import derive
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.listeners import Listener, Listeners
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import TableWriter
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.engine.watch import Watches
from nomadpy.state.persistence.checksum import checksum
from nomadpy.state.schema import first_tables


class StateStore:
    """One server's state. A single thread writes to it, and snapshots can be read from any thread."""

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        tables = first_tables(schema.tables.values())
        self._current = Snapshot(0, tables, dict(schema.first_indexes), schema)
        self._listeners = Listeners(schema)
        self.watch = Watches({name: spec.indexes for name, spec in schema.tables.items()})

    @property
    def index(self) -> int:
        """The index of the last entry that was applied."""
        return self._current.index

    def snapshot(self) -> Snapshot:
        """Return the current state."""
        return self._current

    def transaction(self, index: int, now_ns: int = 0, command: str = "") -> Transaction:
        """Open the transaction for one entry. now_ns: the entry's time, which is the only clock. command: its name.

        Raises ValueError if the store has already reached this index, because entries are applied once, in order.
        """
        self._check(index)
        return Transaction(self._current, index, now_ns, command, self._commit)

    def advance(self, index: int) -> None:
        """Move to an index whose entry changes nothing. Raises ValueError as `transaction` does."""
        self._check(index)
        self._publish(
            Snapshot(index, self._current.tables, self._current.table_indexes, self.schema),
            ChangeSet(index, []),
        )

    def subscribe(self, listener: Listener, tables: Iterable[str] | None = None) -> None:
        """Call `listener` with the changes of each entry from now on, in order, before watches fire.

        With `tables`, it is called only for restores and for entries that change one of them.
        """
        self._listeners.add(listener, tables)

    def replace(self, snapshot: Snapshot, command: str = "") -> None:
        """Install a restored state, notify subscribers, and fire every watch. command: as for a transaction."""
        self._current = snapshot
        self._listeners.notify(ChangeSet(snapshot.index, [], restored=True, command=command))
        self.watch.fire_all(snapshot.index)

    def checksum(self) -> str:
        """Return a digest of the contents, for comparing servers at the same index. O(n)."""
        return checksum(self._current)

    def _check(self, index: int) -> None:
        if index <= self._current.index:
            raise ValueError(f"entry {index} comes after {self._current.index} was applied")

    def _commit(self, tx: Transaction, writers: dict[str, TableWriter[Any, Any]]) -> None:
        derive.settle(tx)
        self._check(tx.index)
        changes = tx.changes()
        tables = dict(self._current.tables)
        table_indexes = dict(self._current.table_indexes)
        for name in {change.table for change in changes}:
            tables[name] = writers[name].commit()
            table_indexes[name] = max(table_indexes[name], tx.index)
        self._publish(
            Snapshot(tx.index, tables, table_indexes, self.schema),
            ChangeSet(tx.index, changes, command=tx.command),
        )

    def _publish(self, snapshot: Snapshot, changes: ChangeSet) -> None:
        self._current = snapshot
        self._listeners.notify(changes)
        self.watch.fire(snapshot.index, changes.changes)
