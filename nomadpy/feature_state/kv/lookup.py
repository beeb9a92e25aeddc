"""Resolve keys and prefixes across a caller's own namespace and those shared with it.

The caller's own key wins. Among shared namespaces the key that became visible first wins, so a
team cannot take over a key that another team already publishes.

Each result comes with the index for blocking queries: that of the last write or delete that could
have affected it.
"""

from collections.abc import Callable, Generator, Iterator, Sequence

from nomadpy.feature_state.catalog.schema import SHARES
from nomadpy.feature_state.kv import entries
from nomadpy.feature_state.kv.schema import KV_TOMBSTONES
from nomadpy.models.access.namespace import EVERYONE
from nomadpy.models.consul.kv import StoredEntry
from nomadpy.state import schema
from nomadpy.state.engine.table import LAST_CHARACTER
from nomadpy.state.reads import Reads

Allowed = Callable[[str], bool]
"""Whether the caller may see a key."""
SCAN_STEP = 500
"""Scans yield after this many keys, so that a large tree cannot block the event loop."""


def one(reads: Reads, namespaces: Sequence[str], key: str) -> tuple[int, list[StoredEntry]]:
    """Resolve one key. `namespaces` begins with the caller's own."""
    local_entry = entries.find(reads, namespaces[0], key)
    if local_entry is not None:
        return local_entry.modify_index, [local_entry]
    shared = [entry for name in namespaces[1:] if (entry := entries.find(reads, name, key))]
    tombstones = reads.rows(KV_TOMBSTONES)
    deleted = [tombstone.index for name in namespaces if (tombstone := tombstones.get((name, key)))]
    index = max([_floor(reads, namespaces), *deleted, *(entry.modify_index for entry in shared)])
    return index, [
        min(shared, key=lambda entry: _visible_since(reads, entry, namespaces[0]))
    ] if shared else []


def tree(
    reads: Reads, namespaces: Sequence[str], prefix: str, allowed: Allowed
) -> Generator[None, None, tuple[int, list[StoredEntry]]]:
    """Resolve every key with a prefix, in key order."""
    index = _deleted_at(reads, namespaces, prefix)
    resolved: dict[str, StoredEntry] = {}
    for namespace in namespaces:
        for count, entry in enumerate(entries.tree(reads, namespace, prefix), 1):
            if count % SCAN_STEP == 0:
                yield
            if not allowed(entry.key):
                continue
            index = max(index, entry.modify_index)
            rival = resolved.setdefault(entry.key, entry)
            if rival.namespace not in (namespace, namespaces[0]):
                resolved[entry.key] = min(
                    rival,
                    entry,
                    key=lambda candidate: _visible_since(reads, candidate, namespaces[0]),
                )
    return index, [resolved[key] for key in sorted(resolved)]


def names(
    reads: Reads, namespaces: Sequence[str], prefix: str, separator: str, allowed: Allowed
) -> Generator[None, None, tuple[int, list[str]]]:
    """List the keys with a prefix, each truncated after the first `separator` that follows it."""
    index = _deleted_at(reads, namespaces, prefix)
    key_names: dict[str, None] = {}
    for namespace in namespaces:
        children = _children(reads, namespace, prefix, separator, allowed)
        for count, (name, entry) in enumerate(children, 1):
            if count % SCAN_STEP == 0:
                yield
            if name is not None:
                index = max(index, entry.modify_index)
                key_names[name] = None
    return index, sorted(key_names)


def _children(
    reads: Reads, namespace: str, prefix: str, separator: str, allowed: Allowed
) -> Iterator[tuple[str | None, StoredEntry]]:
    """Yield each name with its first entry, and skip the rest of a folder without reading it. A hidden entry has no name."""
    rest = entries.tree(reads, namespace, prefix)
    while (entry := next(rest, None)) is not None:
        if not allowed(entry.key):
            yield None, entry
            continue
        end = entry.key.find(separator, len(prefix)) if separator else -1
        name = entry.key if end < 0 else entry.key[: end + len(separator)]
        yield name, entry
        if end >= 0 and entry.key < name + LAST_CHARACTER:
            rest = entries.tree(reads, namespace, prefix, name + LAST_CHARACTER)


def _visible_since(reads: Reads, entry: StoredEntry, reader: str) -> int:
    share = reads.rows(SHARES).get(entry.namespace)
    since = share.since if share else {}
    return max(entry.create_index, since.get(reader, since.get(EVERYONE, 0)))


def _deleted_at(reads: Reads, namespaces: Sequence[str], prefix: str) -> int:
    index = _floor(reads, namespaces)
    for namespace in namespaces:
        for tombstone in entries.with_prefix(reads.rows(KV_TOMBSTONES), namespace, prefix):
            index = max(index, tombstone.index)
    return index


def _floor(reads: Reads, namespaces: Sequence[str]) -> int:
    """Return the last index at which sharing may have changed or tombstones were discarded."""
    tombstones = reads.rows(KV_TOMBSTONES)
    discarded = (tombstones.get((name, entries.EVERY_KEY)) for name in namespaces)
    return max(
        [
            reads.table_index(schema.NAMESPACES.name),
            *(tombstone.index for tombstone in discarded if tombstone),
        ]
    )
