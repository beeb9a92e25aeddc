"""Recognize a connection's protocol, and name its calls. Pure.

A name such as "POST /orders/*" or "INSERT orders" is the same for every request, and has none of the call's data.
The bytes come from the application, so nothing here may raise. An unknown protocol still works, with a generic name.
"""

import re
from collections.abc import Iterator

import hpack

CONNECT = "connect"
"""The name of the first call of a login or a TLS handshake. The rest of the handshake has no calls."""
OPAQUE = "call"
"""The name of a call whose contents cannot be read."""
HTTP, HTTP2, TLS, TCP = "HTTP", "HTTP/2", "TLS", "TCP"
POSTGRES, MYSQL, REDIS = "PostgreSQL", "MySQL", "Redis"

_MAX_LABEL = 80
_MAX_STATEMENTS = 1000
_SCANNED_BYTES = 4096
_REQUEST_LINE = re.compile(rb"([A-Z]{3,7}) (?:https?://[^/ ]*+)?+([^ ?]*+)\S*+ HTTP/1\.[01]\r\n")
_ERROR_STATUS = re.compile(rb"HTTP/1\.[01] (?:5\d\d|429)")
_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d{1,15})", re.IGNORECASE)
_PATH_WORD = re.compile(r"[A-Za-z_.]?[a-z_.-]{0,24}(?:[A-Z][a-z]{2,16}){0,4}|v\d{1,2}")
_SQL_NOISE = re.compile(r"/\*.*?\*/|--[^\n]*|'(?:[^'\\]|\\.)*(?:'|$)", re.DOTALL)
_SQL_PREAMBLE = re.compile(r"\A(?:(?:BEGIN|START|SET)\b[^;$\"`]*+;\s*+(?=\S))+", re.IGNORECASE)
"""The statements that only prepare for a later one in the same query."""
_SQL_VERB = re.compile(r"[\s(]*([A-Za-z]{2,12})\b")
_SQL_TABLE = re.compile(
    r"\b(?:FROM|INTO|^UPDATE)\s+(?:[\"`]?\w{1,64}[\"`]?\.)?[\"`]?([A-Za-z_]\w{0,63})", re.IGNORECASE
)
_REDIS_COMMAND = re.compile(rb"\*(\d{1,7})\r\n\$\d{1,2}\r\n([A-Za-z._]{2,24})\r\n")
_REDIS_ARGUMENT = re.compile(rb"\$(\d{1,10})\r\n")
_REDIS_LOGIN = {"AUTH", "HELLO", "CLIENT", "SELECT"}
_FASTCGI_METHOD = re.compile(rb"REQUEST_METHOD([A-Z]{3,7})")
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_TLS_HANDSHAKE = b"\x16\x03"
_POSTGRES_STARTS = (b"\x00\x03\x00", b"\x04\xd2\x16")


class Protocol:
    """A connection with an unknown protocol, and the base of the known ones.

    is_multiplexed: whether a call can begin before the previous one has its reply.
    """

    name = TCP
    is_multiplexed = False

    def is_incomplete(self, _data: bytes) -> bool:
        """Return whether more of a call is on its way, and is worth waiting for."""
        return False

    def call(self, _data: bytes) -> str:
        """Return the name of the call that these bytes from the caller begin, or "" if they expect no reply of their own."""
        return OPAQUE

    def is_reply(self, _data: bytes) -> bool:
        """Return whether these bytes from the callee are part of a reply."""
        return True


class _Http(Protocol):
    name = HTTP

    def is_incomplete(self, data: bytes) -> bool:
        if not _REQUEST_LINE.match(data):
            return False
        head, separator, body = data.partition(b"\r\n\r\n")
        if length := _CONTENT_LENGTH.search(head):
            return len(body) < int(length[1])
        is_chunked = b"chunked" in head.lower()
        return not separator or (is_chunked and not body.endswith(b"0\r\n\r\n"))

    def call(self, data: bytes) -> str:
        match = _REQUEST_LINE.match(data)
        return _http_label(match[1].decode(), match[2].decode("latin-1")) if match else ""

    def is_reply(self, data: bytes) -> bool:
        return not (data.startswith(b"HTTP/1.1 100") and data.count(b"HTTP/1.") == 1)


class _Frames:
    """Splits a stream into frames that begin with a header of `header_bytes`, in which the slice `length` is the body's size."""

    def __init__(self, header_bytes: int, length: slice, skipped_bytes: int = 0) -> None:
        self._header_bytes = header_bytes
        self._length = length
        self._partial_header = b""
        self._remaining = skipped_bytes

    def feed(self, data: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield each new frame's header, and as much of its body as has arrived."""
        data = self._partial_header + data
        offset = self._remaining
        while offset + self._header_bytes <= len(data):
            start = offset + self._header_bytes
            header = data[offset:start]
            offset = start + int.from_bytes(header[self._length])
            yield header, data[start:offset]
        self._partial_header = data[offset:]
        self._remaining = max(0, offset - len(data))


class _Http2(Protocol):
    """HTTP/2 without TLS, which gRPC uses inside a cluster. See RFC 9113, section 6."""

    name = HTTP2
    is_multiplexed = True
    _DATA, _HEADERS = 0, 1
    _PADDED, _PRIORITY = 0x08, 0x20

    def __init__(self) -> None:
        self._sent = _Frames(9, slice(0, 3))
        self._received = _Frames(9, slice(0, 3))
        self._decoder: hpack.Decoder | None = hpack.Decoder()

    def call(self, data: bytes) -> str:
        frames = self._sent.feed(data.removeprefix(_HTTP2_PREFACE))
        labels = [self._label(head[4], body) for head, body in frames if head[3] == self._HEADERS]
        return labels[0] if labels else ""

    def is_reply(self, data: bytes) -> bool:
        kinds = {header[3] for header, _ in self._received.feed(data)}
        return not kinds or not kinds.isdisjoint((self._DATA, self._HEADERS))

    def _label(self, flags: int, body: bytes) -> str:
        if flags & self._PADDED and body:
            body = body[1 : len(body) - body[0]]
        if flags & self._PRIORITY:
            body = body[5:]
        if self._decoder is None:
            return OPAQUE
        try:
            headers = dict(self._decoder.decode(body, raw=True))
        except hpack.HPACKError, ValueError:
            # Later headers can refer to this block.
            self._decoder = None
            return OPAQUE
        method = headers.get(b":method", b"").decode("latin-1")
        path = headers.get(b":path", b"").decode("latin-1")
        if not re.fullmatch("[A-Z]{3,7}", method):
            return ""
        if headers.get(b"content-type", b"").startswith(b"application/grpc"):
            return _shortened(re.sub(r"[^\w./]", "*", path.lstrip("/"), flags=re.ASCII)) or OPAQUE
        return _http_label(method, path.partition("?")[0])


class _Tls(Protocol):
    """Only the types and sizes of records are visible. See RFC 8446, section 5."""

    name = TLS
    _HANDSHAKE, _APPLICATION_DATA = 22, 23
    _ALERT_BYTES = 19

    def __init__(self, skipped_bytes: int = 0) -> None:
        self._records = _Frames(5, slice(3, 5), skipped_bytes)
        self._has_begun = False
        self._is_established = False

    def call(self, data: bytes) -> str:
        label = "" if self._has_begun else CONNECT
        self._has_begun = True
        for header, body in self._records.feed(data):
            is_hello = header[0] == self._HANDSHAKE and body[:1] == b"\x01"
            if not self._is_established:
                # TLS 1.3 sends the client's Finished message as application data.
                is_message = header[0] in (self._HANDSHAKE, self._APPLICATION_DATA)
                self._is_established = is_message and not is_hello
            elif header[0] == self._APPLICATION_DATA:
                is_alert = int.from_bytes(header[3:]) <= self._ALERT_BYTES
                label = label if is_alert else OPAQUE
        return label


class _Postgres(Protocol):
    name = POSTGRES

    def __init__(self) -> None:
        self._statements: dict[bytes, str] = {}
        self._has_begun = False

    def call(self, data: bytes) -> str:
        if data[4:7] in _POSTGRES_STARTS and data[0] == 0:
            label = "" if self._has_begun else CONNECT
            self._has_begun = True
            return label
        executed, prepared, offset = [], [], 0
        while offset + 5 <= len(data):
            kind = data[offset : offset + 1]
            end = offset + 1 + max(4, int.from_bytes(data[offset + 1 : offset + 5]))
            fields = [*data[offset + 5 : end][:_SCANNED_BYTES].split(b"\0", 2), b""]
            if kind == b"Q":
                executed.append(_sql_label(fields[0]))
            elif kind == b"P":
                _remember(self._statements, fields[0], _sql_label(fields[1]))
                prepared.append(f"PREPARE {self._statements[fields[0]]}")
            elif kind == b"B":
                executed.append(self._statements.get(fields[1], "EXECUTE"))
            offset = end
        return _joined(executed or prepared)


class _MySql(Protocol):
    name = MYSQL
    _QUERY, _PING, _PREPARE, _EXECUTE = 0x03, 0x0E, 0x16, 0x17
    _WITHOUT_REPLY = (0x01, 0x18, 0x19)
    _SESSION = (0x02, 0x1A, 0x1B, 0x1F)

    def __init__(self) -> None:
        self._statements: dict[bytes, str] = {}
        self._preparing = ""
        self._has_begun = False

    def call(self, data: bytes) -> str:
        if not self._has_begun:
            self._has_begun = True
            return CONNECT
        while len(data) > 4 and data[3] == 0 and data[4] in self._WITHOUT_REPLY:
            data = data[4 + max(1, int.from_bytes(data[:3], "little")) :]
        if len(data) <= 4 or data[3] != 0:
            return ""
        command, argument = data[4], data[5:_SCANNED_BYTES]
        if command == self._QUERY:
            # MySQL 8 puts the number of query attributes first.
            return _sql_label(argument.lstrip(b"\0\1"))
        if command == self._PREPARE:
            self._preparing = _sql_label(argument)
            return _shortened(f"PREPARE {self._preparing}")
        if command == self._EXECUTE:
            return self._statements.get(argument[:4], "EXECUTE")
        if command in self._SESSION:
            return "SET"
        return "PING" if command == self._PING else OPAQUE

    def is_reply(self, data: bytes) -> bool:
        if self._preparing:
            _remember(self._statements, data[5:9], self._preparing)
            self._preparing = ""
        return True


class _Redis(Protocol):
    name = REDIS

    def call(self, data: bytes) -> str:
        commands: list[str] = []
        offset = 0
        while len(commands) < _MAX_LABEL and (match := _REDIS_COMMAND.match(data, offset)):
            commands.append(match[2].decode().upper())
            offset = match.end()
            while argument := _REDIS_ARGUMENT.match(data, offset):
                offset = argument.end() + int(argument[1]) + 2
        if commands and _REDIS_LOGIN.issuperset(commands):
            return CONNECT
        return _joined(commands)


class _FastCgi(Protocol):
    name = "FastCGI"

    def call(self, data: bytes) -> str:
        method = _FASTCGI_METHOD.search(data, 0, _SCANNED_BYTES)
        return f"FastCGI {method[1].decode()}" if method else ""


def from_greeting(data: bytes) -> Protocol:
    """Return the protocol of a connection whose callee speaks first."""
    return _MySql() if data[3:5] == b"\x00\x0a" else Protocol()


def from_request(data: bytes) -> Protocol:
    """Return the protocol of a connection whose caller speaks first."""
    if data.startswith(_HTTP2_PREFACE):
        return _Http2()
    if _REQUEST_LINE.match(data):
        return _Http()
    if data.startswith(_TLS_HANDSHAKE):
        return _Tls()
    if data[:2] == b"\0\0" and data[4:7] in _POSTGRES_STARTS:
        return _Postgres()
    if _REDIS_COMMAND.match(data):
        return _Redis()
    return _FastCgi() if data.startswith(b"\x01\x01") else Protocol()


def upgraded(protocol: Protocol, data: bytes) -> Protocol:
    """Return the protocol that continues after bytes from the caller, who may start TLS in the middle of a connection."""
    # MySQL sends its request for TLS and the ClientHello without waiting in between.
    start = 36 if isinstance(protocol, _MySql) and data[:4] == b"\x20\0\0\x01" else 0
    is_hello = data.startswith(_TLS_HANDSHAKE, start) and data[start + 5 : start + 6] == b"\x01"
    if not is_hello or isinstance(protocol, _Tls | _Http2):
        return protocol
    return _Tls(start)


def is_http_error(reply: bytes) -> bool:
    """Return whether a reply begins with a status that reports the callee's own failure."""
    return bool(_ERROR_STATUS.match(reply))


def _http_label(method: str, path: str) -> str:
    """Anything but a plain word may be an ID or a credential."""
    segments = path[:_SCANNED_BYTES].split("/")
    words = (segment if _PATH_WORD.fullmatch(segment) else "*" for segment in segments)
    return _shortened(f"{method} {'/'.join(words) or '/'}")


def _sql_label(statement: bytes) -> str:
    text = _SQL_NOISE.sub(" ", statement[:_SCANNED_BYTES].decode("ascii", "replace")).strip()
    text = _SQL_PREAMBLE.sub("", text)
    verb, table = _SQL_VERB.match(text), _SQL_TABLE.search(text)
    if verb is None:
        return "query"
    return f"{verb[1].upper()} {re.sub(r'[0-9]{3,}', '*', table[1])}" if table else verb[1].upper()


def _joined(labels: list[str]) -> str:
    return _shortened(", ".join(dict.fromkeys(labels)))


def _shortened(label: str) -> str:
    return label[:_MAX_LABEL].rstrip(", ")


def _remember(statements: dict[bytes, str], name: bytes, label: str) -> None:
    if len(statements) >= _MAX_STATEMENTS:
        del statements[next(iter(statements))]
    statements[name] = label
