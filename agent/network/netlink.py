"""Split netlink datagrams. Fault processes use this, so it must stay quick to import."""

import struct
from collections.abc import Iterator

_HEADER = struct.Struct("=IH")


def split_events(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and contents of each message in a datagram."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind = _HEADER.unpack_from(data, offset)
        yield kind, data[offset : offset + length]
        offset += max((length + 3) & ~3, _HEADER.size)
