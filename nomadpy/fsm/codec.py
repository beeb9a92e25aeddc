"""Encode and decode log entries: msgpack, compressed with zlib when it is long."""

import functools
import operator
import zlib
from typing import Any

import msgspec

from nomadpy.fsm.commands import (
    Checkpoint,
    Command,
    Entry,
    PackedPlans,
    PlanResults,
    Restore,
    RestorePart,
)
from nomadpy.fsm.formats import tag_of
from nomadpy.fsm.packing import pack
from nomadpy.state.engine.modules import Schema

_encoder = msgspec.msgpack.Encoder()
_WITHOUT_HANDLER = (RestorePart, Restore, Checkpoint)
"""The state machine applies these itself, because they operate on the whole state."""

COMPRESS_ABOVE = 4096
"""In bytes. A plan with 1,000 placements shrinks from 900 KiB to 65 KiB in 2 ms, which saves disk and network I/O."""

MAX_DECODED = 256 << 20
_ZLIB = b"\x78"
"""The first byte of a zlib stream. An uncompressed entry is a msgpack map, which never starts with this byte."""


@functools.cache
def commands_of(schema: Schema) -> tuple[type[Command], ...]:
    """Return all of a schema's commands, in the order of their tags."""
    return tuple(sorted((*schema.handlers, *_WITHOUT_HANDLER), key=tag_of))


@functools.cache
def _decoder_of(schema: Schema) -> msgspec.msgpack.Decoder[Entry]:
    union: Any = functools.reduce(operator.or_, commands_of(schema))
    return msgspec.msgpack.Decoder(Entry[union])


def encode_entry(entry: Entry) -> bytes:
    """Encode an entry as msgpack, and compress it if it is large."""
    return compress(serialize(entry))


def serialize(entry: Entry) -> bytes:
    """The first half of `encode_entry`."""
    return _encoder.encode(entry)


def compress(data: bytes) -> bytes:
    """The second half of `encode_entry`. It takes much longer and releases the GIL."""
    return data if len(data) <= COMPRESS_ABOVE else zlib.compress(data, 1)


class EntryCodec:
    """Encodes one server's proposals, and caches recent plans so that the proposer does not have to decode them.

    The cache is keyed by the encoded bytes, and each entry is returned once.
    """

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._cache: dict[bytes, Entry] = {}

    def encode(self, entry: Entry) -> bytes:
        """Like `encode_entry`, with the compact encoding for plans."""
        if not isinstance(entry.command, PlanResults):
            return encode_entry(entry)
        plans = PackedPlans(plans=[pack(plan) for plan in entry.command.plans])
        data = encode_entry(msgspec.structs.replace(entry, command=plans))
        self._cache[data] = entry
        if len(self._cache) > _REMEMBERED_PLANS:
            del self._cache[next(iter(self._cache))]
        return data

    def decode(self, data: bytes) -> Entry:
        """Like `decode_entry`, but uses the cache."""
        cached = self._cache.pop(data, None) if self._cache else None
        return decode_entry(data, self._schema) if cached is None else cached


_REMEMBERED_PLANS = 16
_ZLIB_NO_MEMORY = "Error -4 "
"""zlib's message for Z_MEM_ERROR, which does not mean that the entry is invalid."""


class _Tagged(msgspec.Struct, frozen=True):
    type: int


class _Unknown(msgspec.Struct, frozen=True):
    command: _Tagged


def unknown_tag(data: bytes, schema: Schema) -> int | None:
    """Return the unknown command tag that made `decode_entry` fail, or None if it failed for another reason."""
    try:
        tag = msgspec.msgpack.decode(_decompress(data), type=_Unknown).command.type
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return tag if tag > tag_of(commands_of(schema)[-1]) else None


def decode_entry(data: bytes, schema: Schema) -> Entry:
    """The inverse of `encode_entry`. Raises msgspec.DecodeError, which includes ValidationError."""
    data = _decompress(data)
    try:
        return _decoder_of(schema).decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        # msgspec does not raise ValidationError for invalid UTF-8 or excessive nesting.
        raise msgspec.DecodeError(f"entry is damaged: {error}") from error


def is_compressed(data: bytes) -> bool:
    """Whether the entry was longer than COMPRESS_ABOVE."""
    return data.startswith(_ZLIB)


def _decompress(data: bytes) -> bytes:
    if not is_compressed(data):
        return data
    inflater = zlib.decompressobj()
    try:
        data = inflater.decompress(data, MAX_DECODED)
    except zlib.error as error:
        if str(error).startswith(_ZLIB_NO_MEMORY):
            raise MemoryError from error
        raise msgspec.DecodeError(f"entry is not zlib: {error}") from error
    if not inflater.eof or inflater.unused_data:
        raise msgspec.DecodeError("entry is cut, too long, or has something behind its end")
    return data
