"""The Raft snapshot format: encode and decode the whole state as a stream of chunks.

The stream is a sequence of frames, each a length (4 bytes, big endian) and a msgpack array `[section, version, payload]`.
A chunk is one or more whole frames; a reader can split the stream anywhere. Sections:

    header   first: format, state index, index of every table
    jobs     more of the distinct Job objects; what follows refers to them by position
    table    name and rows, in pieces, for each table; allocations and jobs hold positions instead of jobs
    pack     instead of `table`, between servers only: name, positions of jobs, compressed rows (packed_rows.py)
    extra    name and bytes, for the state machine's additional data
    end      last: the number of frames before it

A section's version increases when its payload changes, and readers reject unknown versions.
The raft package handles files, their checksums, and transfers.
"""

import gc
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from nomadpy.runtime.errors import CorruptionError
from nomadpy.state.engine.modules import Schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table, table_of
from nomadpy.state.persistence.format_9 import indexes_to_store
from nomadpy.state.persistence.packed_rows import Packs, unpacked
from nomadpy.state.persistence.row_decoder import Present, RowDecoder
from nomadpy.state.persistence.row_encoder import JobPool, pieces, stored
from nomadpy.state.schema import RUN_SEGMENTS

FORMAT = "nomadpy-state"
VERSIONS = {"header": 1, "jobs": 1, "table": 1, "pack": 1, "extra": 1, "end": 1}
MAX_FRAME = 1 << 30
_SMALL_PIECES = {RUN_SEGMENTS.name: 8}
"""The rows per piece of the tables whose rows are large."""
UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, IndexError, KeyError)
"""The exceptions that decoding a corrupt stream can raise."""


class Restored(msgspec.Struct, frozen=True):
    """The decoded contents of a stream."""

    snapshot: Snapshot
    extras: dict[str, list[bytes]]


class Header(msgspec.Struct, frozen=True):
    """The stream header. `index` is the last applied entry, and `table_indexes` has each table's last write."""

    format: str
    index: int
    table_indexes: dict[str, int]


class _Frame(msgspec.Struct, frozen=True, array_like=True):
    section: str
    version: int
    payload: msgspec.Raw


class _Piece(msgspec.Struct, frozen=True, array_like=True):
    """A batch of one table's encoded keys and rows."""

    table: str
    rows: msgspec.Raw


class _Pack(msgspec.Struct, frozen=True, array_like=True):
    """Compressed rows. They refer to `jobs` by position, and `jobs` holds positions in the stream."""

    table: str
    jobs: list[int]
    data: bytes


class _Extra(msgspec.Struct, frozen=True, array_like=True):
    name: str
    data: bytes


# -- writing --------------------------------------------------------------------------------------------


def write(
    snapshot: Snapshot,
    extras: Mapping[str, Iterable[bytes]] | None = None,
    packs: Packs | None = None,
) -> Iterator[bytes]:
    """Yield the stream. Reads only immutable values, so it can run in a thread while the state changes.

    packs: the already packed rows of some tables.
    """
    count = 0
    for section, payload in _payloads(snapshot, extras or {}, packs or {}):
        count += 1
        yield _frame(section, payload)
    yield _frame("end", count)


def _payloads(
    snapshot: Snapshot, extras: Mapping[str, Iterable[bytes]], packs: Packs
) -> Iterator[tuple[str, Any]]:
    yield "header", Header(FORMAT, snapshot.index, indexes_to_store(snapshot))
    pool, jobs_written = JobPool(), 0
    for section in _row_sections(snapshot, packs, pool):
        for jobs in pieces(pool.jobs[jobs_written:]):
            yield "jobs", jobs
        jobs_written = len(pool.jobs)
        yield section
    for name, items in extras.items():
        for data in items:
            yield "extra", _Extra(name, data)


def _row_sections(snapshot: Snapshot, packs: Packs, pool: JobPool) -> Iterator[tuple[str, Any]]:
    """Each section's jobs are in the pool when it is yielded."""
    for name in snapshot.schema.tables:
        table = snapshot.tables[name]
        if name in packs:
            for pack in packs[name]:
                yield "pack", _Pack(name, list(map(pool.position, pack.jobs)), pack.data)
        else:
            for keys in pieces(_oldest_first(table), _SMALL_PIECES.get(name)):
                yield "table", (name, [stored(key, table.get(key), pool) for key in keys])


def _oldest_first(table: Table[Any, Any]) -> Iterable[Any]:
    """Return the keys, oldest first. Rows of similar age are adjacent in memory and indexes, which speeds up writes and reads."""
    order = table.spec.orders.get("created")
    return table.keys() if order is None else map(order.key, table.places("created"))


def _frame(section: str, payload: Any) -> bytes:
    body = msgspec.msgpack.encode((section, VERSIONS[section], payload))
    return len(body).to_bytes(4, "big") + body


# -- reading --------------------------------------------------------------------------------------------


def read(chunks: Iterable[bytes], schema: Schema, present: Present | None = None) -> Restored:
    """The inverse of `write`. Raises CorruptionError for a truncated, corrupt or newer stream.

    present: a state whose equal rows are reused.
    """
    # Nothing allocated here is garbage, and collecting would double the decoding time.
    collecting = gc.isenabled()
    gc.disable()
    try:
        reader = Reader(schema, present=present, packed=True)
        for chunk in chunks:
            reader.feed(chunk)
        return reader.finish()
    except UNREADABLE as error:
        raise CorruptionError(f"snapshot cannot be decoded: {error}") from error
    finally:
        if collecting:
            gc.enable()


class Reader:
    """Decodes a stream incrementally. Raises the same errors as `read`, and those of msgspec."""

    def __init__(
        self,
        schema: Schema,
        *,
        only_check: Collection[str] = (),
        present: Present | None = None,
        packed: bool = False,
    ) -> None:
        """only_check: tables whose rows are decoded and counted, but left out of the state.

        packed: accept packs. Uploads must not contain any, because packs have no size limit and older servers reject
        them.
        """
        self._schema = schema
        self._packed = packed
        self.header: Header | None = None
        self._only_check = only_check
        self._checked = dict.fromkeys(only_check, 0)
        self._decoder = RowDecoder(present)
        # Tables grow piece by piece, so that little is left to do when the stream ends.
        self._tables = {name: table_of(spec) for name, spec in schema.tables.items()}
        self._extras: dict[str, list[bytes]] = {}
        self._ended = False
        self._count = 0
        self._buffer = bytearray()

    def feed(self, chunk: bytes) -> None:
        """Consume the next chunk, which can end at any byte."""
        buffer = self._buffer
        buffer += chunk
        start = 0
        while len(buffer) - start >= 4:
            size = int.from_bytes(buffer[start : start + 4], "big")
            if size > MAX_FRAME:
                raise CorruptionError(f"snapshot has a frame of {size} bytes")
            if len(buffer) - start - 4 < size:
                break
            body = bytes(buffer[start + 4 : start + 4 + size])
            start += 4 + size
            self._read_frame(msgspec.msgpack.decode(body, type=_Frame))
        del buffer[:start]

    def finish(self) -> Restored:
        """Return the decoded contents at the end of the stream."""
        if self._buffer:
            raise CorruptionError("snapshot is truncated in the middle of a frame")
        if self.header is None or not self._ended:
            raise CorruptionError("snapshot is truncated: its end marker is missing")
        indexes = {**self._schema.first_indexes, **self.header.table_indexes}
        snapshot = Snapshot(self.header.index, self._tables, indexes, self._schema)
        return Restored(snapshot, self._extras)

    def counts(self) -> dict[str, int]:
        """Rows so far, by table."""
        return {name: len(table) for name, table in self._tables.items()} | self._checked

    def _read_frame(self, frame: _Frame) -> None:
        if self._ended:
            raise CorruptionError("snapshot has unexpected data after its end marker")
        known = VERSIONS.get(frame.section)
        if known is None or frame.version > known:
            raise CorruptionError(
                f"snapshot has section {frame.section!r} version {frame.version}, which this server does not know; "
                "it was written by a newer one"
            )
        if (frame.section == "header") != (self._count == 0):
            raise CorruptionError("snapshot does not begin with its header")
        if frame.section == "header":
            self.header = msgspec.msgpack.decode(frame.payload, type=Header)
            if self.header.format != FORMAT:
                raise CorruptionError(f"not a state snapshot: its format is {self.header.format!r}")
        elif frame.section == "jobs":
            self._decoder.take_jobs(frame.payload)
        elif frame.section == "table":
            piece = msgspec.msgpack.decode(frame.payload, type=_Piece)
            spec = self._schema.tables[piece.table]
            if piece.table in self._only_check:
                self._checked[piece.table] += self._decoder.count(spec, piece.rows)
            else:
                rows = self._decoder.rows(spec, piece.rows)
                self._tables[piece.table] = _with_rows(self._tables[piece.table], rows)
        elif frame.section == "pack":
            self._read_pack(msgspec.msgpack.decode(frame.payload, type=_Pack))
        elif frame.section == "extra":
            extra = msgspec.msgpack.decode(frame.payload, type=_Extra)
            self._extras.setdefault(extra.name, []).append(extra.data)
        else:
            self._ended = True
            if msgspec.msgpack.decode(frame.payload, type=int) != self._count:
                raise CorruptionError("snapshot is missing frames")
        self._count += 1

    def _read_pack(self, pack: _Pack) -> None:
        if not self._packed:
            raise CorruptionError(
                "snapshot has packed rows, which are not valid in a saved snapshot"
            )
        rows = self._decoder.rows(self._schema.tables[pack.table], unpacked(pack.data), pack.jobs)
        self._tables[pack.table] = _with_rows(self._tables[pack.table], rows)


def _with_rows(table: Table[Any, Any], rows: Iterable[tuple[Any, Any]]) -> Table[Any, Any]:
    writer = table.writer()
    new: dict[Any, Any] = {}
    for key, row in rows:
        if writer.get(key) is None:
            new[key] = row
        else:
            # Only a damaged stream has a key twice.
            writer.put(key, row)
    writer.insert(new)
    return writer.commit()
