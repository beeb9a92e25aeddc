"""A persistent sorted sequence of keys, and ordered views of rows.

Keys are stored in chunks. A new version copies the chunk list and records each change against its chunk. A chunk itself is
copied only when it is read or has MAX_NOTED pending changes. Random IDs touch every chunk, so copying eagerly would copy the
whole table.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Generic, TypeVar

import msgspec

P = TypeVar("P")
V_co = TypeVar("V_co", covariant=True)

CHUNK = 512
MAX_NOTED = 96


class _Noted(msgspec.Struct, frozen=True, gc=False):
    """A chunk with a pending insert or delete. `notes` counts the pending changes, and `size` is the resulting key count."""

    before: _Chunk
    key: Any
    present: bool
    notes: int
    size: int


_Chunk = list[Any] | _Noted


class SortedKeys(Generic[P]):
    """An immutable sorted set of keys. `changed` returns the next version."""

    __slots__ = ("_chunks", "_firsts", "_length")

    def __init__(self, chunks: list[list[P]]) -> None:
        """chunks: sorted, each not empty; not to be changed afterwards."""
        self._chunks: list[_Chunk] = list(chunks)
        # Where each chunk begins, whether or not that key is still there. Lower keys than all belong to the first.
        self._firsts: list[Any] = [chunk[0] for chunk in chunks]
        self._length = sum(map(len, chunks))

    @staticmethod
    def of(keys: Iterable[P]) -> SortedKeys[P]:
        """These keys in order."""
        return SortedKeys(_cut(sorted(keys)))  # type: ignore[type-var]

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[P]:
        for number in range(len(self._chunks)):
            yield from self._keys(number)

    def rising(self, start: Any) -> Iterator[P]:
        """Keys from `start` on, upwards, `start` included."""
        at = self._chunk_of(start)
        for number in range(at, len(self._chunks)):
            chunk = self._keys(number)
            first = bisect.bisect_left(chunk, start) if number == at else 0
            yield from chunk[first:] if first else chunk

    def falling(self, start: Any = None) -> Iterator[P]:
        """Keys from `start` on, downwards, `start` included; None begins at the last key."""
        at = len(self._chunks) - 1
        if start is not None:
            at = min(at, self._chunk_of(start))
        for number in range(at, -1, -1):
            chunk = self._keys(number)
            if start is not None and number == at:
                chunk = chunk[: bisect.bisect_right(chunk, start)]
            yield from reversed(chunk)

    def changed(self, changes: Iterable[tuple[P, bool]]) -> SortedKeys[P]:
        """The next version after keys came (True) and went (False). A key comes once, and only one that is here goes."""
        after = SortedKeys[P]([])
        chunks = after._chunks = list(self._chunks)
        firsts = after._firsts = list(self._firsts)
        after._length = self._length
        by_chunk: dict[int, list[tuple[P, bool]]] = {}
        for change in changes:
            by_chunk.setdefault(self._chunk_of(change[0]), []).append(change)
            after._length += 1 if change[1] else -1
        for at in sorted(by_chunk, reverse=True):
            chunk = chunks[at] if chunks else []
            # Chunks gather notes at the same pace. With one limit for all, they would be copied at the same time.
            noted = _noted(chunk, by_chunk[at], MAX_NOTED - at % MAX_NOTED * 2 // 3)
            if noted is not None:
                chunks[at] = noted
                continue
            parts = _cut(_merged(_replayed(chunk), by_chunk[at]))
            chunks[at : at + 1] = parts
            firsts[at : at + 1] = [part[0] for part in parts]
        return after

    def _chunk_of(self, key: Any) -> int:
        return (bisect.bisect_right(self._firsts, key) or 1) - 1

    def _keys(self, number: int) -> list[Any]:
        # Threads that do this at the same time store equal lists.
        keys = self._chunks[number] = _replayed(self._chunks[number])
        return keys


def _noted(chunk: _Chunk, changes: list[tuple[Any, bool]], most: int) -> _Chunk | None:
    """The chunk with more notes; None when they would be too many, or when it may have to be split or dropped."""
    notes, size = (chunk.notes, chunk.size) if isinstance(chunk, _Noted) else (0, len(chunk))
    if notes + len(changes) > most or not len(changes) < size <= 2 * CHUNK:
        return None
    for key, present in changes:
        notes, size = notes + 1, size + (1 if present else -1)
        chunk = _Noted(chunk, key, present, notes, size)
    return chunk


def _replayed(chunk: _Chunk) -> list[Any]:
    """The keys of a chunk; not to be changed."""
    changes = []
    while isinstance(chunk, _Noted):
        changes.append((chunk.key, chunk.present))
        chunk = chunk.before
    return _merged(chunk, changes[::-1]) if changes else chunk


def _merged(keys: list[Any], changes: list[tuple[Any, bool]]) -> list[Any]:
    """A copy of sorted keys with their changes. More than MAX_NOTED changes must each be of another key."""
    if len(changes) > MAX_NOTED:
        went = {key for key, present in changes if not present}
        kept = [key for key in keys if key not in went] if went else keys
        return sorted(kept + [key for key, present in changes if present])
    merged = list(keys)
    for key, present in changes:
        at = bisect.bisect_left(merged, key)
        if present:
            merged.insert(at, key)
        else:
            del merged[at]
    return merged


def _cut(keys: list[P]) -> list[list[P]]:
    """Chunks of a sorted list. One that is not much too long stays whole, so that chunks do not split at every write."""
    if len(keys) <= 2 * CHUNK:
        return [keys] if keys else []
    return [keys[at : at + CHUNK] for at in range(0, len(keys), CHUNK)]


class Span(Generic[V_co]):
    """A range of a table's rows, in order. Rows are fetched lazily during iteration."""

    __slots__ = ("_high", "_keep", "_low", "_places", "_row")

    def __init__(
        self,
        places: SortedKeys[Any],
        row: Callable[[Any], V_co],
        *,
        low: Any = None,
        high: Any = None,
        keep: Callable[[Any], bool] | None = None,
    ) -> None:
        """row: the row at a place. low: the first place, included. high: the end, excluded. keep: which rows belong to it."""
        self._places = places
        self._row = row
        self._low = low
        self._high = high
        self._keep = keep

    def __iter__(self) -> Iterator[V_co]:
        return self.rows()

    def where(self, keep: Callable[[Any], bool]) -> Span[V_co]:
        """Only the rows for which `keep` is true."""
        before = self._keep
        both = keep if before is None else lambda row: before(row) and keep(row)
        return Span(self._places, self._row, low=self._low, high=self._high, keep=both)

    def unfiltered(self) -> tuple[Span[V_co], Callable[[Any], bool] | None]:
        """All rows between the two places, and the test of `where`. For readers that pause between rows that fail it."""
        return Span(self._places, self._row, low=self._low, high=self._high), self._keep

    def between(self, low: Any, high: Any) -> Span[V_co]:
        """Only the rows at low <= place < high."""
        return Span(self._places, self._row, low=low, high=high, keep=self._keep)

    def first_place(self) -> Any:
        """The lowest place of the whole table, which shows what places are; None in an empty table."""
        return next(iter(self._places), None)

    def rows(self, start: Any = None, *, falling: bool = False) -> Iterator[V_co]:
        """Rows from the place `start` on, included, upwards or downwards."""
        places = self._falling(start) if falling else self._rising(start)
        rows = map(self._row, places)
        return rows if self._keep is None else filter(self._keep, rows)

    def _rising(self, start: Any) -> Iterator[Any]:
        low, high = self._low, self._high
        if low is None or (start is not None and start > low):
            low = start
        places = iter(self._places) if low is None else self._places.rising(low)
        if high is None:
            return places
        return _until(places, lambda place: place >= high)

    def _falling(self, start: Any) -> Iterator[Any]:
        low, high = self._low, self._high
        if high is not None and (start is None or start >= high):
            places = self._places.falling(high)
            # The end itself is excluded.
            places = (place for place in places if place < high)
        else:
            places = self._places.falling(start)
        if low is None:
            return places
        return _until(places, lambda place: place < low)


def _until(places: Iterator[Any], ended: Callable[[Any], bool]) -> Iterator[Any]:
    for place in places:
        if ended(place):
            return
        yield place
