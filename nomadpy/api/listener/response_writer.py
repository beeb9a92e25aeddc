"""Serialize a Reply exactly as aiohttp would on a keep-alive connection. Pure, except for the Date header."""

import functools
from email.utils import formatdate
from http import HTTPStatus

from aiohttp.http import SERVER_SOFTWARE

from nomadpy.api.messages import Reply
from nomadpy.runtime.clock import SystemClock

_WITHOUT_BODY = frozenset({204, 304})
_SERVER = f"Server: {SERVER_SOFTWARE}\r\n"
_CLOCK = SystemClock()


def head_of(reply: Reply, more: str) -> bytes:
    """The status line and all headers. more: the configured ones, as lines. Raises ValueError for a line break in a header."""
    headers = reply.headers
    fields = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    if fields.count("\n") != len(headers) or fields.count("\r") != len(headers):
        raise ValueError("a response header contains a line break")
    length = "" if reply.status in _WITHOUT_BODY else f"Content-Length: {len(reply.body)}\r\n"
    date = _date(_CLOCK.now_ns() // 1_000_000_000)
    text = f"{_status_line(reply.status)}{fields}{length}Date: {date}\r\n{_SERVER}{more}\r\n"
    return text.encode("utf-8")


@functools.lru_cache(maxsize=1)
def _date(now_s: int) -> str:
    return formatdate(now_s, usegmt=True)


@functools.cache
def _status_line(status: int) -> str:
    return f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n"
