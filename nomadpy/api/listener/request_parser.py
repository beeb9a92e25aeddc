"""Parse simple GET, PUT and POST requests for the fast path. Pure.

Only complete requests with no connection-level headers are accepted. Anything else returns None and is left to
aiohttp. Both parsers must agree on what is accepted here, and a test compares them.
"""

import functools
import re
from collections.abc import Mapping

from aiohttp import EMPTY_PAYLOAD, StreamReader
from multidict import CIMultiDict, CIMultiDictProxy, MultiMapping
from yarl import URL

MAX_HEAD_BYTES = 4096
MAX_WRITE_BYTES = 16 * 1024
START = b"GET /v1/"
END = b"\r\n\r\n"

_LINE = re.compile(
    rb"(?:GET|PUT|POST) (/v1/[A-Za-z0-9/._~%!$&'()*+,;=:@-]*)(?:\?([A-Za-z0-9/._~%!$&'()*+,;=:@?-]*))? HTTP/1\.1"
)
_FIELD = re.compile(rb"([A-Za-z0-9-]+):[ \t]*([!-~](?:[\t -~]*[!-~])?)?[ \t]*")
_LENGTH = re.compile(rb"\r\nContent-Length: ([0-9]{1,5})(?=\r\n)")
_MAX_FIELDS = 64
_NOT_PLAIN = frozenset(
    {
        "content-encoding",
        "content-length",
        "expect",
        "proxy-connection",
        "sec-websocket-key1",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)

Headers = CIMultiDictProxy[str]


class HeadRequest:
    """A GET request without a body. Implements messages.Request."""

    __slots__ = ("headers", "match_info", "rel_url")

    method = "GET"
    body_exists = False
    content_length: int | None = None
    content: StreamReader = EMPTY_PAYLOAD

    def __init__(self, rel_url: URL, headers: Headers, match_info: Mapping[str, str]) -> None:
        self.rel_url = rel_url
        self.headers = headers
        self.match_info = match_info

    @property
    def path(self) -> str:
        """Decoded, without the query."""
        return self.rel_url.path

    @property
    def query(self) -> MultiMapping[str]:
        """Decoded."""
        return self.rel_url.query


class WholeRequest(HeadRequest):
    """A PUT or POST request that arrived with its whole body. `remote` is the client's IP address."""

    __slots__ = ("body", "body_exists", "content_length", "method", "remote")

    def __init__(
        self,
        method: str,
        rel_url: URL,
        headers: Headers,
        match_info: Mapping[str, str],
        *,
        body: bytes,
        remote: str,
    ) -> None:
        super().__init__(rel_url, headers, match_info)
        self.method = method
        self.body = body
        self.body_exists = bool(body)
        self.content_length = len(body)
        self.remote = remote


def split_write(data: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Like `split`, for exactly one small PUT or POST. Also returns the body, and omits the first Content-Length header."""
    if not data.startswith((b"PUT /v1/", b"POST /v1/")) or len(data) > MAX_WRITE_BYTES:
        return None
    size = data.find(END, 0, MAX_HEAD_BYTES) + len(END)
    length = _LENGTH.search(data, 0, size)
    if length is None or int(length[1]) != len(data) - size:
        return None
    line, _, fields = (data[: length.start()] + data[length.end() : size]).partition(b"\r\n")
    return line, fields, data[size:]


def split(data: bytes) -> tuple[bytes, bytes] | None:
    """Return the request line and header lines, or None unless the chunk could be a single simple GET."""
    if not data.startswith(START) or len(data) > MAX_HEAD_BYTES or not data.endswith(END):
        return None
    line, _, fields = data.partition(b"\r\n")
    return line, fields


def read_url(line: bytes) -> URL | None:
    """The URL of a plain request line."""
    match = _LINE.fullmatch(line)
    if match is None:
        return None
    query = match[2]
    return URL.build(
        path=match[1].decode("ascii"),
        query_string=query.decode("ascii") if query else "",
        encoded=True,
    )


@functools.lru_cache(maxsize=256)
def read_headers(fields: bytes) -> Headers | None:
    """Parse header lines that end with a blank line. Results are cached, because clients repeat their headers."""
    lines = fields.removesuffix(END).split(b"\r\n")
    headers: CIMultiDict[str] = CIMultiDict()
    if len(lines) > _MAX_FIELDS:
        return None
    for line in lines:
        match = _FIELD.fullmatch(line)
        if match is None:
            return None
        name, value = match[1].decode("ascii"), (match[2] or b"").decode("ascii")
        if name in headers or name.lower() in _NOT_PLAIN:
            return None
        headers[name] = value
    if "Host" not in headers or headers.get("Connection", "keep-alive").lower() != "keep-alive":
        return None
    return CIMultiDictProxy(headers)
