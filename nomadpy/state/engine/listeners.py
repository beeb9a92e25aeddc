"""Deliver each change set to the listeners that follow its tables."""

from collections.abc import Callable, Iterable

from nomadpy.runtime import logs
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.modules import Schema

log = logs.get(__name__)

Listener = Callable[[ChangeSet], None]

_MAX_COMBINATIONS = 1024


class Listeners:
    """Listeners, called in the order in which they were added."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._all: list[tuple[Listener, frozenset[str] | None]] = []
        self._by_tables: dict[frozenset[str], list[Listener]] = {}

    def add(self, listener: Listener, tables: Iterable[str] | None = None) -> None:
        """Add a listener for restores and for entries that change one of `tables`. With None, it gets every entry.

        Raises ValueError for an unknown table.
        """
        followed = None if tables is None else frozenset(tables)
        if unknown := sorted((followed or frozenset()) - self._schema.tables.keys()):
            raise ValueError(f"cannot follow unknown tables: {', '.join(unknown)}")
        self._all.append((listener, followed))
        self._by_tables.clear()

    def notify(self, changes: ChangeSet) -> None:
        """Call the listeners. An exception is logged and does not affect the others, except for MemoryError."""
        for listener in self._following(changes):
            try:
                listener(changes)
            except MemoryError:
                # A listener that missed a change would act on an old state from now on: the server must restart.
                raise
            except Exception:
                log.exception("change listener failed", index=changes.index)

    def _following(self, changes: ChangeSet) -> list[Listener]:
        if changes.restored:
            return [listener for listener, _ in self._all]
        changed = frozenset([change.table for change in changes.changes])
        listeners = self._by_tables.get(changed)
        if listeners is None:
            if len(self._by_tables) >= _MAX_COMBINATIONS:
                self._by_tables.clear()
            listeners = self._by_tables[changed] = [
                listener
                for listener, tables in self._all
                if tables is None or not tables.isdisjoint(changed)
            ]
        return listeners
