"""Parse DNS queries and encode responses (RFC 1035, 2782, 6891). Pure.

The same process also relays connections, so a message must take only microseconds. A general-purpose library is a
hundred times slower on responses with many instances.
"""

import ipaddress
import struct
from collections.abc import Iterable
from typing import NamedTuple

A, CNAME, SOA, AAAA, SRV, OPT, ANY = 1, 5, 6, 28, 33, 41, 255
INTERNET = 1
NO_ERROR, FORMAT_ERROR, SERVER_FAILURE, NO_NAME, NOT_IMPLEMENTED, REFUSED, BAD_VERSION = (
    *range(6),
    16,
)
IS_ANSWER, AUTHORITATIVE, TRUNCATED, RECURSION_DESIRED, RECURSION_AVAILABLE = (
    0x8000,
    0x0400,
    0x0200,
    0x0100,
    0x0080,
)
_OPERATION = 0x7800
LEAST = 512
"""The UDP message size that every resolver accepts."""
PAYLOAD = 1232
"""The largest UDP message size that avoids fragmentation (DNS Flag Day 2020)."""
MOST = 65_535
_HEADER = struct.Struct(">HHHHHH")
_KIND = struct.Struct(">HH")
_RECORD = struct.Struct(">HHIH")
_QUESTION_POINTER = b"\xc0\x0c"
"""Points to the name in the question."""


class MessageError(ValueError):
    """A malformed or unsupported query. question: set if it could still be parsed."""

    def __init__(self, code: int, question: Question | None = None) -> None:
        super().__init__(f"DNS response code {code}")
        self.code = code
        self.question = question


class Question(NamedTuple):
    """A DNS question. labels: lowercase. payload: the client's maximum UDP size. edns: the EDNS version, or -1."""

    id: int
    flags: int
    labels: tuple[str, ...]
    kind: int
    of_class: int
    payload: int
    edns: int
    asked: bytes


class Record(NamedTuple):
    """A resource record. owner: a name in wire format, or "" for the queried name."""

    owner: bytes
    kind: int
    data: bytes


# -- reading ----------------------------------------------------------------------------------------------


def read(data: bytes) -> Question:
    """Parse a query. Raises MessageError with the response code."""
    if len(data) < _HEADER.size:
        raise MessageError(FORMAT_ERROR)
    number, flags, questions, *others = _HEADER.unpack_from(data)
    if flags & _OPERATION:
        raise MessageError(NOT_IMPLEMENTED)
    if questions != 1:
        raise MessageError(FORMAT_ERROR)
    try:
        labels, offset = _labels(data, _HEADER.size)
        kind, record_class = _KIND.unpack_from(data, offset)
        offset += _KIND.size
        raw_question = data[_HEADER.size : offset]
        payload, edns, options = LEAST, -1, 0
        for _ in range(sum(others)):
            offset = _after_name(data, offset)
            record_type, size, extended, length = _RECORD.unpack_from(data, offset)
            offset += _RECORD.size + length
            if offset > len(data):
                raise MessageError(FORMAT_ERROR)
            if record_type == OPT:
                payload, edns = max(size, LEAST), extended >> 16 & 0xFF
                options += 1
    except (IndexError, struct.error) as error:
        raise MessageError(FORMAT_ERROR) from error
    question = Question(number, flags, labels, kind, record_class, payload, edns, raw_question)
    if options > 1:
        raise MessageError(FORMAT_ERROR, question)
    return question


def _labels(data: bytes, offset: int) -> tuple[tuple[str, ...], int]:
    """Return the question's name and its end offset. Nothing precedes it, so it cannot use compression."""
    first, labels = offset, []
    while size := data[offset]:
        if size > 63 or offset - first > 254 - size:
            raise MessageError(FORMAT_ERROR)
        labels.append(data[offset + 1 : offset + 1 + size].lower().decode("latin-1"))
        offset += 1 + size
    return tuple(labels), offset + 1


def _after_name(data: bytes, offset: int) -> int:
    while size := data[offset]:
        if size >= 0xC0:
            return offset + 2
        if size > 63:
            raise MessageError(FORMAT_ERROR)
        offset += 1 + size
    return offset + 1


# -- writing ----------------------------------------------------------------------------------------------


def write(
    question: Question,
    code: int,
    *,
    most: int,
    ttl_s: int = 0,
    flags: int = 0,
    answers: Iterable[Record] = (),
    authority: Iterable[Record] = (),
    additional: Iterable[Record] = (),
) -> bytes:
    """Encode a response with as many records as fit in `most` bytes, marking it truncated if answers were dropped."""
    options = b""
    if question.edns >= 0:
        options = b"\0" + _RECORD.pack(OPT, PAYLOAD, code >> 4 << 24, 0)
    remaining = most - _HEADER.size - len(question.asked) - len(options)
    parts: list[bytes] = []
    counts = []
    for section in (answers, authority, additional):
        before = len(parts)
        for record in section:
            part = (record.owner or _QUESTION_POINTER) + _RECORD.pack(
                record.kind, INTERNET, ttl_s, len(record.data)
            )
            remaining -= len(part) + len(record.data)
            if remaining < 0:
                if section is answers:
                    flags |= TRUNCATED
                break
            parts += (part, record.data)
        counts.append((len(parts) - before) // 2)
    flags |= IS_ANSWER | RECURSION_AVAILABLE | (question.flags & RECURSION_DESIRED) | code & 0xF
    header = _HEADER.pack(question.id, flags, 1, *counts[:2], counts[2] + bool(options))
    return b"".join((header, question.asked, *parts, options))


def refusal(data: bytes, code: int) -> bytes:
    """Build an empty response. Only the first four bytes of the query are needed."""
    try:
        question: Question | None = read(data)
    except MessageError as error:
        question = error.question
    if question is not None:
        # Resolvers ignore a response that omits their question, and assume no EDNS support if it lacks OPT.
        return write(question, code, most=LEAST)
    number, flags = _KIND.unpack_from(data)
    flags = IS_ANSWER | RECURSION_AVAILABLE | flags & (_OPERATION | RECURSION_DESIRED) | code
    return _HEADER.pack(number, flags, 0, 0, 0, 0)


def wire_name(*labels: str) -> bytes:
    """Encode a name in wire format."""
    return b"".join(bytes([len(label)]) + label.encode("ascii") for label in labels) + b"\0"


def address_record(owner: bytes, address: str) -> Record:
    """Build an A or AAAA record."""
    data = ipaddress.ip_address(address).packed
    return Record(owner, A if len(data) == 4 else AAAA, data)


def service_record(port: int, target: bytes, weight: int = 1) -> Record:
    """Build an SRV record for the queried name."""
    return Record(b"", SRV, struct.pack(">HHH", 1, min(weight, 65_535), port) + target)


def authority_record(owner: bytes, ttl_s: int) -> Record:
    """Build an SOA record. ttl_s: the negative caching TTL."""
    data = owner + wire_name("hostmaster")[:-1] + owner
    return Record(owner, SOA, data + struct.pack(">IIIII", 1, 3600, 600, 86_400, ttl_s))
