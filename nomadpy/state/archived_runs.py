"""Encode and read the archive of results. tables/run_archive.py writes it.

A small result takes over 4,000 bytes as a row with its indexes, and about 150 in a segment. A segment's data is a msgpack
array of runs, compressed with zlib. Versions of zlib compress differently, so only the leader compresses, and the log carries
its bytes.
"""

import functools
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

import msgspec

from nomadpy.models.jobs.run import DELETED_NAMESPACE, HistoryKey, RunSegment, StoredRun
from nomadpy.runtime.errors import CorruptionError
from nomadpy.state import run_locator
from nomadpy.state.engine.table import Rows, TableSpec
from nomadpy.state.run_locator import Location, Name
from nomadpy.state.schema import RUN_LOCATOR, RUN_SEGMENTS

MAX_SEGMENT_RUNS = 256
_CACHED_SEGMENTS = 8
_ZLIB_NO_MEMORY = "Error -4 "
_ERASED = msgspec.Raw(msgspec.msgpack.encode(None))
_decode_run = msgspec.msgpack.Decoder(StoredRun).decode
_decode_array = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class Tables(Protocol):
    """The part of `Reads` that this module needs. That class imports this module."""

    def rows[K, V](self, spec: TableSpec[K, V]) -> Rows[K, V]:
        """One table."""
        ...


def encode(row: StoredRun) -> msgspec.Raw:
    """Encode one run of a segment."""
    return msgspec.Raw(msgspec.msgpack.encode(row))


def compress(encoded: Iterable[msgspec.Raw]) -> bytes:
    """Return a segment's data. The state machine must not call this."""
    return zlib.compress(msgspec.msgpack.encode(list(encoded)))


def compacted(segment: RunSegment) -> bytes:
    """Return a segment's data without its deleted runs. The state machine must not call this."""
    encoded = enumerate(_decompress(segment.data))
    return compress(_ERASED if position in segment.deleted else raw for position, raw in encoded)


@functools.lru_cache(_CACHED_SEGMENTS)
def _decompress(data: bytes) -> list[msgspec.Raw]:
    try:
        return _decode_array(zlib.decompress(data))
    except (zlib.error, msgspec.DecodeError) as error:
        if str(error).startswith(_ZLIB_NO_MEMORY):
            raise MemoryError(str(error)) from error
        raise CorruptionError(f"a segment of archived results is damaged: {error}") from error


def decode(data: bytes) -> dict[int, StoredRun]:
    """Return the runs in a segment's data, by position. Raises CorruptionError."""
    encoded = enumerate(_decompress(data))
    return {position: _decode_run(raw) for position, raw in encoded if raw != _ERASED}


def runs_in(segment: RunSegment) -> dict[int, StoredRun]:
    """Return a segment's runs that have not been deleted, by position."""
    if segment.oversized is not None:
        return {0: segment.oversized}
    rows = decode(segment.data)
    for position in segment.deleted:
        del rows[position]
    return rows


def history_key(row: StoredRun) -> HistoryKey:
    """Return a run's place in its job's list."""
    return row.run.create_index, row.run.id


def find(tables: Tables, name: Name) -> StoredRun | None:
    """Return the archived run with a unique name."""
    located = locate(tables, name)
    return located[1] if located else None


def locate(tables: Tables, name: Name) -> tuple[Location, StoredRun] | None:
    """Like `find`, but also return where the run is."""
    for segment, positions in _candidates(tables, name):
        for position, row in _with_name(segment, positions, name):
            return (segment.number, position), row
    return None


def newest(
    tables: Tables, name: Name, unarchived: Iterable[StoredRun], accept: Callable[[StoredRun], bool]
) -> StoredRun | None:
    """Return the newest accepted run among `unarchived` and the archived runs with a name."""
    best = max(filter(accept, unarchived), key=history_key, default=None)
    candidates = sorted(_candidates(tables, name), key=lambda pair: pair[0].last, reverse=True)
    for segment, positions in candidates:
        if best is not None and history_key(best) > segment.last:
            break
        for _, row in _with_name(segment, positions, name):
            if accept(row) and (best is None or history_key(row) > history_key(best)):
                best = row
    return best


def _candidates(tables: Tables, name: Name) -> list[tuple[RunSegment, list[int]]]:
    """Return the segments that may have runs with a name, each with their positions."""
    buckets = tables.rows(RUN_LOCATOR)
    if not len(buckets):
        return []
    bucket, tag = run_locator.hash_of(name)
    positions = defaultdict(list)
    for number, position in run_locator.locations(buckets.get(bucket) or b"", tag):
        positions[number].append(position)
    return [
        (segment, positions[segment.number])
        for segment in map(tables.rows(RUN_SEGMENTS).get, positions)
        if segment is not None and segment.namespace != DELETED_NAMESPACE
    ]


def _with_name(
    segment: RunSegment, positions: list[int], name: Name
) -> Iterator[tuple[int, StoredRun]]:
    for position in positions:
        row = segment.oversized or _decode_run(_decompress(segment.data)[position])
        if name in run_locator.names_of(row):
            yield position, row
