"""Let an address exceed its connection limit to wait for runs.

The limit bounds the memory that requests hold, which is up to a whole body or response each. A request that waits for a
run holds almost none, but a new connection has not sent its request yet. So connections beyond the limit are accepted,
up to a total for the listener, and the limit applies again to their other requests.
"""

import collections
import contextlib
import re
import resource
from collections.abc import Callable

from aiohttp import web

from nomadpy.api.context import ApiConfig
from nomadpy.api.messages import Request

TOO_MANY = "Your IP is issuing too many concurrent conns"
MAX_SMALL_BODY_BYTES = 128 << 10
_FILES_PER_CONNECTION = 4
"""Extra connections get at most a quarter of the process's file descriptors."""
_JOB_WRITE = re.compile(r"/v1/job/.+/runs(/cancel)?")
_ABOUT_RUN = re.compile(r"/v1/run/[^/]+(/cancel|/retry)?")

RELEASE: web.RequestKey[Callable[[], None]] = web.RequestKey("release")
"""Stops counting a request. It is set only while the request counts toward its address's limit."""


class ExtraConnections:
    """The connections of one listener that exceed their address's limit."""

    def __init__(self, config: ApiConfig) -> None:
        self._config = config
        self._open: collections.Counter[str] = collections.Counter()
        self._requests: collections.Counter[str] = collections.Counter()
        self._total = 0
        self._capacity: int | None = None

    def count(self, client: str) -> int:
        """Return how many of them an address has."""
        return self._open[client]

    def add(self, client: str) -> bool:
        """Count a connection, unless the listener has no room for it."""
        if self._capacity is None:
            self._capacity = _reserve_files(self._config.max_extra_connections)
        if self._total >= self._capacity:
            return False
        self._total += 1
        self._open[client] += 1
        return True

    def remove(self, client: str) -> None:
        """Stop counting a connection."""
        self._total -= 1
        _decrement(self._open, client)

    def admit(self, client: str, request: web.Request) -> bool:
        """Return whether to serve a request on one of them. If so, the caller must `release` it."""
        if is_small_run_request(request):
            return True
        if self._requests[client] >= self._config.max_connections_per_client:
            return False
        self._requests[client] += 1
        request[RELEASE] = lambda: _decrement(self._requests, client)
        return True


def release(request: Request) -> None:
    """Stop counting a request, because it has ended or only waits for a run from now on. Idempotent."""
    if isinstance(request, web.BaseRequest) and RELEASE in request:
        request.pop(RELEASE)()


def is_small_run_request(request: Request) -> bool:
    """Whether a request starts, reads, cancels, retries or deletes runs, without listing them, and has at most a small body."""
    headers = request.headers
    if "Transfer-Encoding" in headers or "Content-Encoding" in headers:
        return False
    if (request.content_length or 0) > MAX_SMALL_BODY_BYTES:
        return False
    path = request.rel_url.raw_path
    is_write = request.method in ("PUT", "POST")
    return bool((is_write and _JOB_WRITE.fullmatch(path)) or _ABOUT_RUN.fullmatch(path))


def _reserve_files(connections: int) -> int:
    """Raise the soft limit on open files, which is 1,024 in most shells, and return how many connections fit."""
    needed = connections * _FILES_PER_CONNECTION
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return connections
    raised = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
        soft = raised
    return soft // _FILES_PER_CONNECTION


def _decrement(counts: collections.Counter[str], client: str) -> None:
    counts[client] -= 1
    if not counts[client]:
        del counts[client]
