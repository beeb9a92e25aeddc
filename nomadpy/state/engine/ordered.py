"""A persistent sorted sequence of keys, and ordered views of rows.

Keys are stored in chunks. A new version copies the chunk list and records each change against its chunk. A chunk itself is
copied only when it is read or has MAX_NOTED pending changes. Random IDs touch every chunk, so copying eagerly would copy the
whole table.
"""

import bisect
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

CHUNK = 512
MAX_NOTED = 96


class _PendingChunk(msgspec.Struct, frozen=True, gc=False):
    """A chunk with a pending insert or delete. `notes` counts the pending changes, and `size` is the resulting key count."""

    before: _Chunk
    key: Any
    present: bool
    notes: int
    size: int


_Chunk = list[Any] | _PendingChunk


class SortedKeys[P]:
    """An immutable sorted set of keys. `changed` returns the next version."""

    __slots__ = ("_chunks", "_first_keys", "_length")

    def __init__(self, chunks: list[list[P]]) -> None:
        """chunks: sorted, nonempty lists that must not be modified afterward."""
        self._chunks: list[_Chunk] = list(chunks)
        # Each chunk's lower bound, which may be a deleted key. Keys below all bounds belong to the first chunk.
        self._first_keys: list[Any] = [chunk[0] for chunk in chunks]
        self._length = sum(map(len, chunks))

    @staticmethod
    def of(keys: Iterable[P]) -> SortedKeys[P]:
        """Build a sorted set from these keys."""
        return SortedKeys(_cut(sorted(keys)))  # type: ignore[type-var]

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[P]:
        for number in range(len(self._chunks)):
            yield from self._keys(number)

    def rank(self, key: Any) -> int:
        """Return the number of keys below `key`."""
        if not self._chunks:
            return 0
        at = self._chunk_of(key)
        earlier = sum(len(self._keys(number)) for number in range(at))
        return earlier + bisect.bisect_left(self._keys(at), key)

    def rising(self, start: Any) -> Iterator[P]:
        """Iterate in ascending order from `start`, inclusive."""
        at = self._chunk_of(start)
        for number in range(at, len(self._chunks)):
            chunk = self._keys(number)
            first = bisect.bisect_left(chunk, start) if number == at else 0
            yield from chunk[first:] if first else chunk

    def falling(self, start: Any = None) -> Iterator[P]:
        """Iterate in descending order from `start`, inclusive, or from the last key if it is None."""
        at = len(self._chunks) - 1
        if start is not None:
            at = min(at, self._chunk_of(start))
        for number in range(at, -1, -1):
            chunk = self._keys(number)
            if start is not None and number == at:
                chunk = chunk[: bisect.bisect_right(chunk, start)]
            yield from reversed(chunk)

    def changed(self, changes: Iterable[tuple[P, bool]]) -> SortedKeys[P]:
        """Return the next version, with keys added (True) or removed (False). Added keys must be new, and removed keys
        present.
        """
        after = SortedKeys[P]([])
        chunks = after._chunks = list(self._chunks)
        firsts = after._first_keys = list(self._first_keys)
        after._length = self._length
        by_chunk: dict[int, list[tuple[P, bool]]] = {}
        for change in changes:
            by_chunk.setdefault(self._chunk_of(change[0]), []).append(change)
            after._length += 1 if change[1] else -1
        for at in sorted(by_chunk, reverse=True):
            chunk = chunks[at] if chunks else []
            # Chunks accumulate changes at the same rate, so with a single limit they would all be copied at the same time.
            pending = _with_pending(chunk, by_chunk[at], MAX_NOTED - at % MAX_NOTED * 2 // 3)
            if pending is not None:
                chunks[at] = pending
                continue
            parts = _cut(_merged(_replayed(chunk), by_chunk[at]))
            chunks[at : at + 1] = parts
            firsts[at : at + 1] = [part[0] for part in parts]
        return after

    def _chunk_of(self, key: Any) -> int:
        return (bisect.bisect_right(self._first_keys, key) or 1) - 1

    def _keys(self, number: int) -> list[Any]:
        # Threads that do this at the same time store equal lists.
        keys = self._chunks[number] = _replayed(self._chunks[number])
        return keys


def _with_pending(chunk: _Chunk, changes: list[tuple[Any, bool]], limit: int) -> _Chunk | None:
    """Add pending changes to a chunk. Returns None if there would be too many, or if it may need to be split or dropped."""
    notes, size = (chunk.notes, chunk.size) if isinstance(chunk, _PendingChunk) else (0, len(chunk))
    if notes + len(changes) > limit or not len(changes) < size <= 2 * CHUNK:
        return None
    for key, present in changes:
        notes, size = notes + 1, size + (1 if present else -1)
        chunk = _PendingChunk(chunk, key, present, notes, size)
    return chunk


def _replayed(chunk: _Chunk) -> list[Any]:
    """Return a chunk's keys. Callers must not modify them."""
    changes = []
    while isinstance(chunk, _PendingChunk):
        changes.append((chunk.key, chunk.present))
        chunk = chunk.before
    return _merged(chunk, changes[::-1]) if changes else chunk


def _merged(keys: list[Any], changes: list[tuple[Any, bool]]) -> list[Any]:
    """Return a copy of sorted keys with changes applied. If there are more than MAX_NOTED, their keys must be distinct."""
    if len(changes) > MAX_NOTED:
        removed = {key for key, present in changes if not present}
        kept = [key for key in keys if key not in removed] if removed else keys
        return sorted(kept + [key for key, present in changes if present])
    merged = list(keys)
    for key, present in changes:
        at = bisect.bisect_left(merged, key)
        if present:
            merged.insert(at, key)
        else:
            del merged[at]
    return merged


def _cut[P](keys: list[P]) -> list[list[P]]:
    """Split a sorted list into chunks. A slightly oversized list stays whole, so that chunks do not split on every write."""
    if len(keys) <= 2 * CHUNK:
        return [keys] if keys else []
    return [keys[at : at + CHUNK] for at in range(0, len(keys), CHUNK)]


class Span[V]:
    """A range of a table's rows, in order. Rows are fetched lazily during iteration."""

    __slots__ = ("_high", "_keep", "_low", "_row", "_sort_keys")

    def __init__(
        self,
        places: SortedKeys[Any],
        row: Callable[[Any], V],
        *,
        low: Any = None,
        high: Any = None,
        keep: Callable[[Any], bool] | None = None,
    ) -> None:
        """row: returns the row at a sort key. low: the inclusive start. high: the exclusive end. keep: filters the rows."""
        self._sort_keys = places
        self._row = row
        self._low = low
        self._high = high
        self._keep = keep

    def __iter__(self) -> Iterator[V]:
        return self.rows()

    def where(self, keep: Callable[[Any], bool]) -> Span[V]:
        """Only the rows for which `keep` is true."""
        before = self._keep
        combined = keep if before is None else lambda row: before(row) and keep(row)
        return Span(self._sort_keys, self._row, low=self._low, high=self._high, keep=combined)

    def unfiltered(self) -> tuple[Span[V], Callable[[Any], bool] | None]:
        """Return the unfiltered range and its predicate, for readers that need to yield while skipping rows."""
        return Span(self._sort_keys, self._row, low=self._low, high=self._high), self._keep

    def between(self, low: Any, high: Any) -> Span[V]:
        """Only the rows with low <= sort key < high."""
        return Span(self._sort_keys, self._row, low=low, high=high, keep=self._keep)

    def first_place(self) -> Any:
        """Return the table's lowest sort key, as a sample of the key type, or None if the table is empty."""
        return next(iter(self._sort_keys), None)

    def rows(self, start: Any = None, *, falling: bool = False) -> Iterator[V]:
        """Iterate from the sort key `start`, inclusive, in ascending or descending order."""
        sort_keys = self._falling(start) if falling else self._rising(start)
        rows = map(self._row, sort_keys)
        return rows if self._keep is None else filter(self._keep, rows)

    def _rising(self, start: Any) -> Iterator[Any]:
        low, high = self._low, self._high
        if low is None or (start is not None and start > low):
            low = start
        sort_keys = iter(self._sort_keys) if low is None else self._sort_keys.rising(low)
        if high is None:
            return sort_keys
        return _until(sort_keys, lambda place: place >= high)

    def _falling(self, start: Any) -> Iterator[Any]:
        low, high = self._low, self._high
        if high is not None and (start is None or start >= high):
            sort_keys = self._sort_keys.falling(high)
            # The end itself is excluded.
            sort_keys = (sort_key for sort_key in sort_keys if sort_key < high)
        else:
            sort_keys = self._sort_keys.falling(start)
        if low is None:
            return sort_keys
        return _until(sort_keys, lambda place: place < low)


def _until(sort_keys: Iterator[Any], ended: Callable[[Any], bool]) -> Iterator[Any]:
    for sort_key in sort_keys:
        if ended(sort_key):
            return
        yield sort_key
