"""Extract the requested hostname from the start of a TLS handshake (SNI) or an HTTP request. Pure."""

from __future__ import annotations

HANDSHAKE = 0x16
"""The first byte of a TLS connection."""
MAX_BYTES = 32 * 1024
"""A client that has not sent a hostname by this point is rejected."""
_CLIENT_HELLO = 1
_SERVER_NAME = 0
_METHOD_LETTERS = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ")


class NoNameError(ValueError):
    """The client sent no hostname, or is using neither TLS nor HTTP/1."""


def host_of(data: bytes) -> str | None:
    """The host in lower case and without a port; None while more is needed. Raises NoNameError."""
    if not data:
        return None
    try:
        found = _of_tls(data) if data[0] == HANDSHAKE else _of_http(data)
    except IndexError:
        found = None
    if found is None and len(data) >= MAX_BYTES:
        raise NoNameError(f"no host in the first {MAX_BYTES} bytes")
    return found


def _of_http(data: bytes) -> str | None:
    if data[0] not in _METHOD_LETTERS:
        raise NoNameError("neither TLS nor HTTP/1")
    lines = data.split(b"\r\n")
    # The last line may be incomplete.
    for line in lines[1:-1]:
        if not line:
            raise NoNameError("the request has no Host header")
        name, colon, value = line.partition(b":")
        if colon and name.lower() == b"host":
            return _without_port(value.strip())
    return None


def _without_port(value: bytes) -> str:
    host = value if value.startswith(b"[") else value.partition(b":")[0]
    try:
        return host.decode("ascii").lower().rstrip(".")
    except UnicodeDecodeError as error:
        raise NoNameError("the Host header is not ASCII") from error


def _of_tls(data: bytes) -> str | None:
    """The server name of a ClientHello, which may lie in several records. IndexError: more is needed."""
    hello, place = bytearray(), 0
    while place < len(data):
        if data[place] != HANDSHAKE:
            raise NoNameError("the TLS handshake does not begin with a ClientHello")
        size = _number(data, place + 3, 2)
        hello += data[place + 5 : place + 5 + size]
        place += 5 + size
        if len(hello) >= 4 and len(hello) >= 4 + _number(hello, 1, 3):
            return _server_name(bytes(hello[: 4 + _number(hello, 1, 3)]))
    return None


def _server_name(hello: bytes) -> str:
    if hello[0] != _CLIENT_HELLO:
        raise NoNameError("the TLS handshake does not begin with a ClientHello")
    try:
        place = 4 + 2 + 32
        place += 1 + hello[place]
        place += 2 + _number(hello, place, 2)
        place += 1 + hello[place]
        ends = place + 2 + _number(hello, place, 2)
        place += 2
        while place < ends:
            kind, size = _number(hello, place, 2), _number(hello, place + 2, 2)
            if kind == _SERVER_NAME:
                # A list with one entry: its length, type 0, the name's length, the name.
                length = _number(hello, place + 7, 2)
                return _without_port(hello[place + 9 : place + 9 + length])
            place += 4 + size
    except IndexError as error:
        raise NoNameError("the ClientHello is truncated") from error
    raise NoNameError("the client sent no server name (SNI)")


def _number(data: bytes | bytearray, place: int, size: int) -> int:
    """Raises IndexError when it is not there."""
    if place + size > len(data):
        raise IndexError
    return int.from_bytes(data[place : place + size], "big")
