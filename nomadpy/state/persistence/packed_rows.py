"""Incremental snapshots: cache the compressed rows of large tables, and re-encode only what changed.

Rows are packed in creation order, because rows of the same age change together and old rows rarely change. A pack is reused
unless a row in its range was inserted, updated or deleted. Every snapshot still contains all packs, so each file is
self-contained.
"""

import bisect
import itertools
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import CorruptionError
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table
from nomadpy.state.persistence.row_encoder import PIECE_ROWS, JobPool, pieces, stored
from nomadpy.state.schema import ALLOCS, DEPLOYMENTS, EVALS

PACKED_SINCE = 9
"""The first log format in which every server reads packs."""
_TABLES = (ALLOCS.name, EVALS.name, DEPLOYMENTS.name)
_MIN_REUSED_ROWS = PIECE_ROWS // 2
"""Smaller packs are repacked with their neighbors, so that packs do not shrink over time."""

_SortKey = tuple[int, str]
"""The index at which a row was created, and its id."""


class Pack(msgspec.Struct, frozen=True):
    """A range of adjacent rows. `data` is the compressed rows, which refer to `jobs` by position."""

    first: _SortKey
    last: _SortKey
    count: int
    jobs: list[Job]
    data: bytes


Packs = dict[str, list[Pack]]
"""By table, oldest first."""


class PackedRows:
    """The packs from a store's last snapshot, and the changes since. Pass every change set to `note`."""

    def __init__(self) -> None:
        self._packs: Packs = {}
        self._changed: dict[str, set[int]] = {}

    def note(self, changes: ChangeSet) -> None:
        """Remember the creation indexes of changed rows."""
        if changes.restored:
            self._packs, self._changed = {}, {}
        if not self._changed:
            return
        for change in changes.changes:
            created = self._changed.get(change.table)
            if created is not None:
                for row in (change.before, change.after):
                    if row is not None:
                        created.add(row.create_index)

    def capture(self, snapshot: Snapshot) -> Callable[[], Packs]:
        """Return a function that packs the store's newest state, in any thread. If it fails, the next one packs everything."""
        old, changed = self._packs, self._changed
        new = self._packs = {}
        self._changed = {name: set() for name in _TABLES}

        def pack() -> Packs:
            for name in _TABLES:
                kept = _unchanged(old.get(name, []), sorted(changed.get(name, ())))
                new[name] = list(_completed(snapshot.tables[name], kept))
            return new

        return pack


def _unchanged(packs: list[Pack], changed: list[int]) -> Iterator[Pack]:
    for pack in packs:
        at = bisect.bisect_left(changed, pack.first[0])
        if pack.count >= _MIN_REUSED_ROWS and (at == len(changed) or changed[at] > pack.last[0]):
            yield pack


def _completed(table: Table[str, Any], kept: Iterator[Pack]) -> Iterator[Pack]:
    """Yield the reused packs, and new ones for the rows before, between and after them."""
    sort_keys = table.places("created")
    rest = iter(sort_keys)
    for pack in kept:
        yield from _packed(table, itertools.takewhile(pack.first.__gt__, rest))
        yield pack
        rest = itertools.islice(sort_keys.rising(pack.last), 1, None)
    yield from _packed(table, rest)


def _packed(table: Table[str, Any], sort_keys: Iterator[_SortKey]) -> Iterator[Pack]:
    for piece in pieces(sort_keys):
        pool = JobPool()
        encoded = msgspec.msgpack.encode([stored(key, table.get(key), pool) for _, key in piece])
        yield Pack(piece[0], piece[-1], len(piece), pool.jobs, zlib.compress(encoded, 1))


def unpacked(data: bytes) -> msgspec.Raw:
    """Return the encoded rows of a pack. Raises CorruptionError."""
    try:
        return msgspec.Raw(zlib.decompress(data))
    except zlib.error as error:
        raise CorruptionError(f"snapshot has a damaged pack: {error}") from error
