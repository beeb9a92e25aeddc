"""Notify reads when a row that they depend on changes. Callbacks only; waiting is in server/kernel/reads/query.py.

A watch fires once, with the index of the transaction that changed one of its keys, and is then removed. Everything
runs in the caller's thread, so a caller that reads a snapshot and registers without awaiting in between misses no
change.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any

from nomadpy.runtime import logs
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import IndexOf

log = logs.get(__name__)

Key = tuple[Hashable, ...]
"""What a watch depends on.

- ("table", name): any row in a table.
- ("table", name, row key): one row.
- ("by", name, index, index key): the rows under a secondary index key, such as ("by", "allocs", "node", node_id).
- ("index",): any applied entry.
- ("assigned", node_id): the desired state of a node's allocations, ignoring client reports.
- ("prefix", name, (namespace, prefix)): the rows whose key is that namespace and a string with that prefix.
"""

Callback = Callable[[int], None]


class WatchHandle:
    """One registered watch."""

    __slots__ = ("_watches", "callback", "keys")

    def __init__(self, watches: Watches, keys: tuple[Key, ...], callback: Callback) -> None:
        self._watches = watches
        self.keys = keys
        self.callback = callback

    def cancel(self) -> None:
        """Cancel the watch, unless it has already fired."""
        self._watches.forget(self)


class Watches:
    """All watches of a store. Calling it registers one."""

    def __init__(self, indexes: Mapping[str, Mapping[str, IndexOf]]) -> None:
        """indexes: the functions that return a row's index key, by table and index name."""
        self._indexes = indexes
        # Dicts instead of sets: callbacks run in the order of registration.
        self._by_key: dict[Key, dict[WatchHandle, None]] = {}
        # The number of watches on each secondary index.
        self._by_index: dict[tuple[str, str], int] = {}
        # The number of prefix watches, by table and prefix length.
        self._prefix_lengths: dict[str, dict[int, int]] = {}

    def register(self, keys: Iterable[Key], callback: Callback) -> WatchHandle:
        """Call `callback(index)` once, after the next transaction that touches one of `keys`.

        Raises KeyError for a table or index that does not exist.
        """
        handle = WatchHandle(self, tuple(dict.fromkeys(keys)), callback)
        for key in handle.keys:
            self._check(key)
        for key in handle.keys:
            self._by_key.setdefault(key, {})[handle] = None
            if key[0] == "by":
                pair = (str(key[1]), str(key[2]))
                self._by_index[pair] = self._by_index.get(pair, 0) + 1
            elif key[0] == "prefix":
                self._count_prefix(key, 1)
        return handle

    __call__ = register

    def forget(self, handle: WatchHandle) -> None:
        """Remove a watch if it is registered."""
        for key in handle.keys:
            handles = self._by_key.get(key)
            if handles is None or handle not in handles:
                continue
            del handles[handle]
            if not handles:
                del self._by_key[key]
            if key[0] == "by":
                pair = (str(key[1]), str(key[2]))
                self._by_index[pair] -= 1
                if not self._by_index[pair]:
                    del self._by_index[pair]
            elif key[0] == "prefix":
                self._count_prefix(key, -1)

    def fire(self, index: int, changes: Iterable[Change]) -> None:
        """Fire the watches that these changes affect."""
        if not self._by_key:
            return
        touched: dict[Key, None] = {("index",): None}
        for change in changes:
            touched[("table", change.table)] = None
            touched[("table", change.table, change.key)] = None
            if change.table == "allocs" and _is_assignment(change):
                touched[("assigned", (change.after or change.before).node_id)] = None
            if self._by_index:
                self._touch_indexes(change, touched)
            for length in self._prefix_lengths.get(change.table, ()):
                key: Key = ("prefix", change.table, (change.key[0], change.key[1][:length]))
                if key in self._by_key:
                    touched[key] = None
        due: dict[WatchHandle, None] = {}
        for key in touched:
            due.update(self._by_key.get(key, {}))
        self._call(index, due)

    def fire_all(self, index: int) -> None:
        """Fire every watch, because the state was replaced."""
        due: dict[WatchHandle, None] = {}
        for handles in self._by_key.values():
            due.update(handles)
        self._call(index, due)

    def __len__(self) -> int:
        return len({handle for handles in self._by_key.values() for handle in handles})

    def _call(self, index: int, due: dict[WatchHandle, None]) -> None:
        for handle in due:
            handle.cancel()
        for handle in due:
            try:
                handle.callback(index)
            except Exception:
                log.exception("watch callback failed", index=index)

    def _count_prefix(self, key: tuple[Any, ...], delta: int) -> None:
        _, table, (_, prefix) = key
        lengths = self._prefix_lengths.setdefault(table, {})
        lengths[len(prefix)] = lengths.get(len(prefix), 0) + delta
        if not lengths[len(prefix)]:
            del lengths[len(prefix)]

    def _touch_indexes(self, change: Change, touched: dict[Key, None]) -> None:
        for name, index_of in self._indexes.get(change.table, {}).items():
            if (change.table, name) not in self._by_index:
                continue
            for row in (change.before, change.after):
                index_key: Any = None if row is None else index_of(row)
                if index_key is not None:
                    touched[("by", change.table, name, index_key)] = None

    def _check(self, key: Key) -> None:
        if key == ("index",) or key[:-1] == ("assigned",):
            return
        shapes = {"table": (2, 3), "by": (4,), "prefix": (3,)}
        known = bool(key) and len(key) in shapes.get(str(key[0]), ()) and key[1] in self._indexes
        if not known or (key[0] == "by" and key[2] not in self._indexes[str(key[1])]):
            raise KeyError(f"no such thing to watch: {key!r}")


def _is_assignment(change: Change) -> bool:
    before, after = change.before, change.after
    return before is None or after is None or before.alloc_modify_index != after.alloc_modify_index
