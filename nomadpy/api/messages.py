"""The request and response types that handlers use."""

from collections.abc import Mapping
from typing import Protocol

from aiohttp import StreamReader, web
from multidict import MultiMapping
from yarl import URL


class Request(Protocol):
    """A read-only request, from either aiohttp or the fast path."""

    @property
    def method(self) -> str: ...

    @property
    def path(self) -> str:
        """Decoded, without the query."""
        ...

    @property
    def rel_url(self) -> URL: ...

    @property
    def query(self) -> MultiMapping[str]: ...

    @property
    def headers(self) -> MultiMapping[str]: ...

    @property
    def match_info(self) -> Mapping[str, str]:
        """The names in the path, decoded."""
        ...

    @property
    def body_exists(self) -> bool: ...

    @property
    def content_length(self) -> int | None: ...

    @property
    def content(self) -> StreamReader: ...


class Reply:
    """A complete response. No Content-Type is added if `headers` has none. `body` is immutable and can be shared."""

    __slots__ = ("body", "headers", "status")

    def __init__(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.status = status
        self.headers = headers
        self.body = body


class UntypedResponse(web.Response):
    """A response from which the application removes aiohttp's default Content-Type."""


def to_aiohttp(reply: Reply) -> web.Response:
    """Convert a Reply to an aiohttp response."""
    kind = UntypedResponse if reply.body and "Content-Type" not in reply.headers else web.Response
    return kind(status=reply.status, headers=reply.headers, body=reply.body)
