"""Encode and decode log entries: msgpack, compressed with zlib when it is long."""

from __future__ import annotations

import zlib
from typing import get_args

import msgspec

from nomadpy.fsm.commands import Command, Entry, PackedPlans, PlanResults
from nomadpy.fsm.packing import pack

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Entry)
_LAST_TAG = max(int(str(kind.__struct_config__.tag)) for kind in get_args(Command))

COMPRESS_ABOVE = 4096
"""Bytes. A plan of a thousand placements shrinks from 900 KiB to 65 in 2 ms; disk and network then carry less."""

MAX_DECODED = 256 << 20
_ZLIB = b"\x78"
"""The first byte of zlib's format; an entry that is not compressed begins with a msgpack map, which never is that."""


def encode_entry(entry: Entry) -> bytes:
    """The bytes that go into the log: msgpack, or zlib of it when that is long."""
    return compress(serialize(entry))


def serialize(entry: Entry) -> bytes:
    """The first half of `encode_entry`."""
    return _encoder.encode(entry)


def compress(data: bytes) -> bytes:
    """The second half, which takes far longer and lets other threads run."""
    return data if len(data) <= COMPRESS_ABOVE else zlib.compress(data, 1)


class EntryCodec:
    """Encodes one server's proposals, and caches recent plans so that the proposer does not have to decode them.

    The cache is keyed by the encoded bytes, and each entry is returned once.
    """

    def __init__(self) -> None:
        self._made: dict[bytes, Entry] = {}

    def encode(self, entry: Entry, *, packed: bool = False) -> bytes:
        """As `encode_entry`; packed: plans in the form that came with format 3 of the log."""
        if not isinstance(entry.command, PlanResults):
            return encode_entry(entry)
        written = entry
        if packed:
            plans = PackedPlans(plans=[pack(plan) for plan in entry.command.plans])
            written = msgspec.structs.replace(entry, command=plans)
        data = encode_entry(written)
        self._made[data] = entry
        if len(self._made) > _REMEMBERED_PLANS:
            del self._made[next(iter(self._made))]
        return data

    def decode(self, data: bytes) -> Entry:
        """As `decode_entry`."""
        made = self._made.pop(data, None) if self._made else None
        return decode_entry(data) if made is None else made


_REMEMBERED_PLANS = 16
_ZLIB_NO_MEMORY = "Error -4 "
"""How zlib says Z_MEM_ERROR, which is no error of the entry."""


class _Tagged(msgspec.Struct, frozen=True):
    type: int


class _Unknown(msgspec.Struct, frozen=True):
    command: _Tagged


def unknown_tag(data: bytes) -> int | None:
    """The tag of a command that is not known here, of an entry that `decode_entry` refused; None when that is not why."""
    try:
        tag = msgspec.msgpack.decode(_inflated(data), type=_Unknown).command.type
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    return tag if tag > _LAST_TAG else None


def decode_entry(data: bytes) -> Entry:
    """What `encode_entry` was given. Raises msgspec.DecodeError (ValidationError is one)."""
    data = _inflated(data)
    try:
        return _decoder.decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        # Text that is not UTF-8, or nesting without end, is no ValidationError to msgspec.
        raise msgspec.DecodeError(f"entry is damaged: {error}") from error


def is_compressed(data: bytes) -> bool:
    """Whether the entry was longer than COMPRESS_ABOVE."""
    return data.startswith(_ZLIB)


def _inflated(data: bytes) -> bytes:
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
