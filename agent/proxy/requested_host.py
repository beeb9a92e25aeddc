"""Extract the requested hostname from the start of a TLS handshake (SNI) or an HTTP request. Pure."""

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
    """Return the lowercase hostname without its port, or None if more data is needed. Raises NoNameError."""
    if not data:
        return None
    try:
        host = _tls_host(data) if data[0] == HANDSHAKE else _http_host(data)
    except IndexError:
        host = None
    if host is None and len(data) >= MAX_BYTES:
        raise NoNameError(f"no host in the first {MAX_BYTES} bytes")
    return host


def _http_host(data: bytes) -> str | None:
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


def _tls_host(data: bytes) -> str | None:
    """Return the server name in a ClientHello, which may span records. Raises IndexError if more data is needed."""
    hello, position = bytearray(), 0
    while position < len(data):
        if data[position] != HANDSHAKE:
            raise NoNameError("the TLS handshake does not begin with a ClientHello")
        size = _number(data, position + 3, 2)
        hello += data[position + 5 : position + 5 + size]
        position += 5 + size
        if len(hello) >= 4 and len(hello) >= 4 + _number(hello, 1, 3):
            return _server_name(bytes(hello[: 4 + _number(hello, 1, 3)]))
    return None


def _server_name(hello: bytes) -> str:
    if hello[0] != _CLIENT_HELLO:
        raise NoNameError("the TLS handshake does not begin with a ClientHello")
    try:
        offset = 4 + 2 + 32
        offset += 1 + hello[offset]
        offset += 2 + _number(hello, offset, 2)
        offset += 1 + hello[offset]
        extensions_end = offset + 2 + _number(hello, offset, 2)
        offset += 2
        while offset < extensions_end:
            kind, size = _number(hello, offset, 2), _number(hello, offset + 2, 2)
            if kind == _SERVER_NAME:
                # A list with one entry: its length, type 0, the name's length, the name.
                length = _number(hello, offset + 7, 2)
                return _without_port(hello[offset + 9 : offset + 9 + length])
            offset += 4 + size
    except IndexError as error:
        raise NoNameError("the ClientHello is truncated") from error
    raise NoNameError("the client sent no server name (SNI)")


def _number(data: bytes | bytearray, offset: int, size: int) -> int:
    """Raises IndexError if the data is too short."""
    if offset + size > len(data):
        raise IndexError
    return int.from_bytes(data[offset : offset + size], "big")
