"""A netfilter queue, in which the kernel holds packets until this process accepts or drops them.

Contents are read only on request, for DNS queries. The message formats are from linux/netfilter/nfnetlink_queue.h.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator

MAX_HELD = 65_536
"""Packets beyond this limit pass through immediately."""
BURST = 256

_NETLINK_NETFILTER, _SOL_NETLINK, _NO_ENOBUFS, _SO_RCVBUFFORCE = 12, 270, 5, 33
_REQUEST, _ACKNOWLEDGE = 1, 4
_ERROR, _PACKET, _VERDICT, _CONFIG = 2, 0x300, 0x301, 0x302
_COMMAND, _PARAMETERS, _MAX_LENGTH, _MASK, _FLAGS = 1, 2, 3, 4, 5
_BIND, _COPY_META, _COPY_PACKET, _FAIL_OPEN, _UNSEGMENTED = 1, 1, 2, 1, 4
_PACKET_HEADER, _VERDICT_HEADER, _MARK, _PAYLOAD = 1, 2, 3, 10
_MESSAGE = struct.Struct("=IHHII")
_SUBJECT = struct.Struct("!BBH")
_ATTRIBUTE = struct.Struct("=HH")


class PacketQueue:
    """One numbered queue. Closing it drops the packets that it holds."""

    def __init__(self, number: int, copied_bytes: int = 0) -> None:
        """Raises OSError without CAP_NET_ADMIN or kernel support, or if the queue is in use."""
        self._number = number
        self._copied_bytes = copied_bytes
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        try:
            self._bind()
        except OSError:
            self.close()
            raise

    def fileno(self) -> int:
        """Readable when packets have arrived."""
        return self._socket.fileno()

    def arrived(self) -> Iterator[int]:
        """Yield the IDs of up to BURST new packets."""
        return (packet for packet, _ in self.arrived_with_contents())

    def arrived_with_contents(self) -> Iterator[tuple[int, bytes]]:
        """Like `arrived`, with the first `copied_bytes` of each packet."""
        for _ in range(BURST):
            try:
                message = self._socket.recv(4096, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return
            if (packet := packet_number(message)) is not None:
                yield packet, _attribute(message, _PAYLOAD) if self._copied_bytes else b""

    def decide(self, packet: int, *, accept: bool, mark: int = 0) -> None:
        """Accept or drop a packet, optionally with a mark for later rules."""
        verdict = {_VERDICT_HEADER: struct.pack("!II", accept, packet)}
        if mark:
            verdict[_MARK] = struct.pack("!I", mark)
        self._send(_VERDICT, 0, verdict)

    def close(self) -> None:
        """Release the queue."""
        self._socket.close()

    def _bind(self) -> None:
        self._socket.setsockopt(_SOL_NETLINK, _NO_ENOBUFS, 1)
        # Root in a user namespace keeps the default buffer size.
        with contextlib.suppress(PermissionError):
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 32 << 20)
        flags = struct.pack("!I", _FAIL_OPEN | _UNSEGMENTED)
        settings = {
            _COMMAND: struct.pack("!BxH", _BIND, 0),
            _PARAMETERS: struct.pack(
                "!IB", self._copied_bytes, _COPY_PACKET if self._copied_bytes else _COPY_META
            ),
            _MAX_LENGTH: struct.pack("!I", MAX_HELD),
            _MASK: flags,
            _FLAGS: flags,
        }
        self._send(_CONFIG, _ACKNOWLEDGE, settings)
        response = self._socket.recv(4096)
        (code,) = struct.unpack_from("=i", response, _MESSAGE.size)
        if _MESSAGE.unpack_from(response)[1] == _ERROR and code:
            raise OSError(f"cannot use netfilter queue {self._number}: {os.strerror(-code)}")

    def _send(self, kind: int, flags: int, attributes: dict[int, bytes]) -> None:
        body = _SUBJECT.pack(socket.AF_UNSPEC, 0, self._number)
        for name, value in attributes.items():
            body += (
                _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), name) + value + bytes(-len(value) % 4)
            )
        self._socket.send(
            _MESSAGE.pack(_MESSAGE.size + len(body), kind, _REQUEST | flags, 0, 0) + body
        )


def packet_number(message: bytes) -> int | None:
    """Return the packet ID in a message, or None for other message types."""
    header = _attribute(message, _PACKET_HEADER)
    return int.from_bytes(header[:4]) if len(header) >= 4 else None


def _attribute(message: bytes, wanted: int) -> bytes:
    offset = _MESSAGE.size + _SUBJECT.size
    if len(message) < offset or _MESSAGE.unpack_from(message)[1] != _PACKET:
        return b""
    while offset + _ATTRIBUTE.size + 4 <= len(message):
        length, name = _ATTRIBUTE.unpack_from(message, offset)
        if name == wanted:
            return message[offset + _ATTRIBUTE.size : offset + length]
        offset += max(_ATTRIBUTE.size, length + -length % 4)
    return b""
