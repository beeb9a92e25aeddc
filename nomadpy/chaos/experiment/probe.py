"""Send requests to a service at a fixed rate, whether or not it responds.

Each request is sent on schedule and timed from that moment. A client that waited for each response would send fewer requests to
a slow service and hide its failures (coordinated omission).
"""

import asyncio
import errno
import os
import resource
import ssl
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from urllib.parse import urljoin, urlsplit

import aiohttp
import msgspec

from nomadpy.chaos.experiment.landing_pages import LandingPages
from nomadpy.chaos.experiment.ledger import WRITE, CommandLedger, command_failure
from nomadpy.chaos.experiment.verdict import TRAFFIC
from nomadpy.faults.history import FOREVER, Call, Op
from nomadpy.pki.pem import system_context
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.notifier import wait_at_most

MAX_OPEN = 5000
"""The maximum number of requests in flight, across all probes."""
OWN_FILES = 100
MAX_LAG_S = 1.0
"""A request that is later than this is skipped, because its latency would measure this machine instead of the service."""
MAX_REDIRECTS = 5
OTHER_HOST = "redirect to another host"
OTHER_PAGE = "redirect to an unusual page"
UNEXPECTED_BODY = "unexpected body"
TLS_FAILED = "TLS failed"
_CHUNK = 1 << 16
_MAX_BODY_BYTES = 1 << 20

_Send = Callable[[], Awaitable[tuple[int | None, str]]]
"""Sends one request. Returns the ID that it wrote, if any, and why it failed if it did."""


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """A probe: an HTTP request, or else a shell `command`. An empty `statuses` accepts anything below 400.

    service: the service that responds, if known. tls: the trusted CAs, which default to the system's, or False for any.
    locate: returns the HOST or HOST:PORT for the next connection, instead of DNS. expected: texts that the response must contain.
    """

    url: str
    timeout_s: float
    statuses: frozenset[int] = frozenset()
    method: str = "GET"
    body: str = ""
    command: str = ""
    label: str = ""
    service: str = ""
    tls: ssl.SSLContext | bool = True
    locate: Callable[[], str] | None = None
    headers: tuple[tuple[str, str], ...] = ()
    expected: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """The label, or the request without its user, password and query, which may be secret."""
        return self.label or f"{self.method} {shown_url(self.url)}".removeprefix("GET ")

    def with_id(self, request_id: str) -> Target:
        """Return the request with a value in place of $CHAOS_ID."""

        def filled(text: str) -> str:
            return text.replace("$CHAOS_ID", request_id)

        return msgspec.structs.replace(
            self,
            url=filled(self.url),
            body=filled(self.body),
            headers=tuple((name, filled(value)) for name, value in self.headers),
            expected=tuple(map(filled, self.expected)),
        )


def shown_url(url: str) -> str:
    """A URL without user, password and query."""
    parts = urlsplit(url)
    host = parts.netloc.rpartition("@")[2]
    return f"{parts.scheme}://{host}{parts.path}{'?...' if parts.query else ''}"


def _excerpt(url: str) -> str:
    """Return the part of a possibly invalid URL that cannot be a password or a query."""
    before, at, after = url.rpartition("@")
    if "?" in before:
        # Either the password has a question mark, or the query has an at sign.
        return "..."
    return f"{at and '...@'}{after}".partition("?")[0][:80]


def checked_url(url: str) -> str:
    """Validate and return a probe URL. Raises ValueError, whose message omits the URL's credentials and query."""
    excerpt = _excerpt(url)
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as cause:
        raise ValueError(f'"{excerpt}" is not a valid URL; check its host and port') from cause
    if parts.scheme not in ("http", "https") or not parts.hostname or port == 0:
        raise ValueError(
            f'"{excerpt}" is not a valid URL; use one such as http://127.0.0.1:8080/health'
        )
    return url


def allow_files(count: int) -> None:
    """Raise the open file limit for this many connections. Raises ValueError if the hard limit is too low."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    required = count + OWN_FILES
    if soft == resource.RLIM_INFINITY or soft >= required:
        return
    if hard != resource.RLIM_INFINITY and hard < required:
        raise ValueError(
            f"up to {count} requests could be in flight, but this process can open only {hard} files; lower the "
            "rate or the timeout, or raise `ulimit -Hn`"
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (required, hard))


def session() -> aiohttp.ClientSession:
    """Return a session without connection reuse or DNS caching, so that each request behaves like a new client."""
    connector = aiohttp.TCPConnector(
        limit=0, force_close=True, use_dns_cache=False, ssl=system_context()
    )
    client = aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar())
    # aiohttp would silently repeat a GET or PUT whose connection is lost, which hides failures and duplicates writes.
    client._retry_connection = False
    return client


async def send_probe(client: aiohttp.ClientSession, target: Target) -> str:
    """Probe once. Return a short failure reason, or ""."""
    if target.command:
        return await command_failure(target.command, target.timeout_s)
    failure, body = await _fetch(client, target, _MAX_BODY_BYTES if target.expected else 0)
    if not failure and any(os.fsencode(text) not in body for text in target.expected):
        return UNEXPECTED_BODY
    return failure


async def ledger_request(
    target: Target, write_id: str, max_bytes: int, *, pages: LandingPages | None = None
) -> tuple[str, bytes]:
    """With `target` bound, implements `ledger.Request`. pages: for a write, where a redirect may lead."""
    async with session() as client:
        return await _fetch(client, target.with_id(write_id), max_bytes, pages)


async def _fetch(
    client: aiohttp.ClientSession, target: Target, max_bytes: int, pages: LandingPages | None = None
) -> tuple[str, bytes]:
    """Follow redirects within the host, because a proxy sends them even while the service is down."""
    try:
        async with asyncio.timeout(target.timeout_s):
            for redirects in range(MAX_REDIRECTS + 1):
                body = bytearray()
                async with await _send(client, target) as response:
                    async for chunk in response.content.iter_chunked(_CHUNK):
                        body += chunk if max_bytes else b""
                        if len(body) > max_bytes:
                            return f"the response exceeds {max_bytes >> 20} MiB", b""
                status, location = response.status, response.headers.get("Location")
                if status in target.statuses or not (300 <= status < 400 and location):
                    is_good = status in target.statuses if target.statuses else status < 400
                    is_usual = (
                        pages is None or not is_good or pages.is_usual(target.method, target.url)
                    )
                    if redirects and not is_usual:
                        return OTHER_PAGE, b""
                    return "" if is_good else f"status {status}", bytes(body)
                url = urljoin(target.url, location)
                if urlsplit(url).hostname != urlsplit(target.url).hostname:
                    return OTHER_HOST, b""
                target = msgspec.structs.replace(target, url=url)
                if status not in (307, 308):
                    target = msgspec.structs.replace(target, method="GET", body="")
            return "too many redirects", b""
    except TimeoutError:
        return "timeout", b""
    except (aiohttp.ClientError, OSError, ValueError) as error:
        return reason(error), b""


async def _send(client: aiohttp.ClientSession, target: Target) -> aiohttp.ClientResponse:
    parts, url, headers = urlsplit(target.url), target.url, {}
    if target.locate:
        user, at, headers["Host"] = parts.netloc.rpartition("@")
        url = parts._replace(netloc=user + at + target.locate()).geturl()
    if target.body:
        is_json = target.body.startswith(("{", "["))
        headers["Content-Type"] = f"application/{'json' if is_json else 'x-www-form-urlencoded'}"
    return await client.request(
        target.method,
        url,
        data=target.body or None,
        headers=headers | dict(target.headers),
        allow_redirects=False,
        timeout=aiohttp.ClientTimeout(total=None),
        ssl=target.tls,
        server_hostname=parts.hostname if target.locate and parts.scheme == "https" else None,
    )


def reason(error: Exception) -> str:
    """Return a stable description of the failure's category."""
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return "name not found"
    if isinstance(error, (aiohttp.ClientSSLError, ssl.SSLError)):
        return TLS_FAILED
    number = error.errno if isinstance(error, OSError) else None
    if number in (errno.EMFILE, errno.ENFILE, errno.EADDRNOTAVAIL):
        return "not sent: this host ran out of file descriptors or ports"
    if number == errno.ECONNREFUSED:
        return "connection refused"
    if isinstance(error, aiohttp.ClientConnectorError):
        return "no connection"
    if isinstance(error, (aiohttp.ClientConnectionError, aiohttp.ClientPayloadError, OSError)):
        return "connection lost"
    return "not HTTP"


async def _get(client: aiohttp.ClientSession, target: Target) -> tuple[None, str]:
    return None, await send_probe(client, target)


class Prober:
    """Sends and records the requests of all probes."""

    def __init__(self, clock: Clock, began: float, record: Callable[[Call], None]) -> None:
        """began: the run's monotonic start time. record: called with each completed request."""
        self._clock = clock
        self._started_at = began
        self._record = record
        self._count = 0
        self.unsent_ns: list[int] = []
        self._pending: dict[int, tuple[str, int]] = {}
        self.is_paused = False
        """While this is set, the requests that are due are skipped."""

    def pending(self, probe: str) -> int:
        """Return the number of a probe's unfinished requests. Any thread may call this."""
        return sum(name == probe for name, _ in list(self._pending.values()))

    def pending_since_ns(self, probe: str) -> int:
        """Return when a probe's oldest unfinished request was sent, or FOREVER."""
        return next((at for name, at in self._pending.values() if name == probe), FOREVER)

    async def run(self, targets: Collection[Target], rate: float, over: asyncio.Event) -> None:
        """Probe each target `rate` times per second until the run ends, then wait for pending requests."""
        async with session() as client, asyncio.TaskGroup() as tasks:
            for position, target in enumerate(targets):
                if target.name == TRAFFIC:
                    tasks.create_task(
                        self._repeat(partial(_get, client, target), rate, over), name=TRAFFIC
                    )
                    continue
                # Stagger the probes, so that they do not all send at the same moment.
                first = position / len(targets) / rate
                pacing = self._pace(target.name, partial(_get, client, target), rate, first, over)
                tasks.create_task(pacing, name=target.name)

    async def write(self, ledger: CommandLedger, rate: float, over: asyncio.Event) -> None:
        """Like `run`, for the user's write command."""
        await self._pace(WRITE, ledger.write, rate, 0.0, over)

    async def _repeat(self, send: _Send, rate: float, stopping: asyncio.Event) -> None:
        """Run one copy at a time. The last one is stopped with the run, and does not count."""

        async def repeat() -> None:
            while True:
                if not self.is_paused:
                    await self._send_and_record(TRAFFIC, send, self._clock.monotonic())
                await asyncio.sleep(1 / rate)

        async with asyncio.TaskGroup() as tasks:
            repeating = tasks.create_task(repeat(), name=TRAFFIC)
            await stopping.wait()
            repeating.cancel()

    async def _pace(
        self, name: str, send: _Send, rate: float, first: float, stopping: asyncio.Event
    ) -> None:
        async with asyncio.TaskGroup() as tasks:
            number = 0
            while not stopping.is_set():
                due = self._started_at + first + number / rate
                wait = due - self._clock.monotonic()
                if wait > 0 and await wait_at_most(stopping, wait):
                    return
                if self._clock.monotonic() - due > MAX_LAG_S:
                    self.unsent_ns.append(self._ns(due))
                    number += 1
                    continue
                if not self.is_paused:
                    tasks.create_task(self._send_and_record(name, send, due), name="request")
                number += 1
                if wait <= 0:
                    # Behind schedule: yield, so that due requests start and a stop is noticed.
                    await asyncio.sleep(0)

    async def _send_and_record(self, name: str, send: _Send, due: float) -> None:
        self._count += 1
        process = self._count
        self._pending[process] = (name, self._ns(due))
        value, failure = await send()
        del self._pending[process]
        f = "get" if value is None else WRITE
        invoke = Op(time=self._ns(due), type="invoke", process=process, f=f, key=name, value=value)
        done = Op(
            time=self._ns(self._clock.monotonic()),
            type="fail" if failure else "ok",
            process=process,
            f=f,
            key=name,
            error=failure,
        )
        self._record(Call(invoke=invoke, done=done))

    def _ns(self, monotonic_s: float) -> int:
        return int((monotonic_s - self._started_at) * 1e9)
