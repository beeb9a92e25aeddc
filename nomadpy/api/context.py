"""The API's configuration, the context passed to handlers, and route declarations."""

import asyncio
import dataclasses
import ssl
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, NamedTuple

from aiohttp import web

from nomadpy.api.local import LocalNode
from nomadpy.api.messages import Reply, Request
from nomadpy.api.rate_limit import ClientLimit
from nomadpy.rpc.acl_guard import Guard
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.region_caller import RegionCaller

if TYPE_CHECKING:
    from nomadpy.api.audit import AuditLog

MEBIBYTE = 1024 * 1024
EXTRA_CONNECTIONS = 2000
"""The `max_extra_connections` of an agent whose configuration sets no connection limit."""
LOGINS_AT_ONCE, LOGINS_PER_S = 60, 2.0
"""The login rate limit per client address. An OIDC login takes two requests."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ApiConfig:
    """The API's listen addresses and limits.

    - addresses: `host:port` (0 picks a free port) or `unix:///path`.
    - tls: None serves plain HTTP. Use CERT_REQUIRED to require client certificates, which `is_revoked` then checks.
    - local_users: if there are any, TCP connections must come from these UIDs.
    - max_body_bytes: larger bodies get 413. 32 MiB easily fits a job and its source, and an agent can hold a hundred such
      requests.
    - max_connections_per_client: further connections from one IP address get 429. 0 is unlimited, as are Unix sockets.
    - max_extra_connections: how many connections of all addresses can exceed that limit to wait for runs
      (listener/extra_connections.py).
    - single_client: all connections count toward one limit, for a listener whose client can choose its source address.
    - header_timeout_s: from connecting, including TLS, to the end of the first request's headers.
    - body_timeout_s, keepalive_s: for reading a whole body, and for idling between requests.
    - unread_timeout_s: disconnects a client that stops reading. Streams use `unread_stream_timeout_s`, because their reader may
      be a paused pager.
    - prometheus, metrics_require_token: whether /v1/metrics serves the Prometheus format, and whether it requires agent:read.
    - response_headers: added to every response.
    - local_names_only: rejects requests for other host names (browsers.py).
    - plain_snapshots: serves unencrypted snapshots while the cluster has no snapshot key, as a dev agent does.
    - web_interface, web_label: whether /ui is served, and the text, background and color of its label.
    """

    addresses: tuple[str, ...] = ("127.0.0.1:4646",)
    tls: ssl.SSLContext | None = None
    is_revoked: Callable[[bytes], bool] = lambda _der: False
    local_users: frozenset[int] = frozenset()
    max_body_bytes: int = 32 * MEBIBYTE
    max_connections_per_client: int = 100
    max_extra_connections: int = 0
    single_client: bool = False
    header_timeout_s: float = 10.0
    body_timeout_s: float = 60.0
    handshake_timeout_s: float = 5.0
    keepalive_s: float = 75.0
    unread_timeout_s: float = 30.0
    unread_stream_timeout_s: float = 600.0
    prometheus: bool = False
    metrics_require_token: bool = False
    response_headers: tuple[tuple[str, str], ...] = ()
    local_names_only: bool = False
    plain_snapshots: bool = False
    web_interface: bool = True
    web_label: tuple[str, str, str] = ("", "", "")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Api:
    """The context passed to every handler."""

    caller: Caller
    local: LocalNode
    config: ApiConfig
    audit: AuditLog | None = None
    guard: Guard | None = None
    """Authorizes routes that make no RPC. None if tokens are not required."""
    admit: Callable[[Api, Request], Awaitable[None]] | None = None
    """Raises an error for requests that this listener rejects on every route."""
    logins: ClientLimit = dataclasses.field(
        default_factory=lambda: ClientLimit(burst=LOGINS_AT_ONCE, per_s=LOGINS_PER_S, what="logins")
    )
    other_region: str = ""
    """The region that `caller` reaches; "" is that of this node."""
    endless: set[asyncio.Timeout] = dataclasses.field(default_factory=set)
    """Deadlines of the responses that are streamed indefinitely. The server expires them when it stops."""

    def in_region(self, region: str) -> Api:
        """Return a copy whose caller targets `region`. "" changes nothing."""
        if region in ("", self.local.region, self.other_region):
            return self
        caller = RegionCaller(self.caller, region)
        return dataclasses.replace(self, caller=caller, other_region=region)


Handler = Callable[[Api, Request], Awaitable[Reply]]
StreamHandler = Callable[[Api, web.Request], Awaitable[web.StreamResponse]]


class Route(NamedTuple):
    """An entry in a module's ROUTES. `methods` is space-separated or *, and `path` uses the syntax of routing.Router.

    With `fast_writes`, small PUT and POST requests bypass aiohttp. The handler must then read the body through
    request.body_bytes, and cannot rely on getting an aiohttp request.
    """

    methods: str
    path: str
    handler: Handler
    fast_writes: bool = False


class StreamRoute(NamedTuple):
    """A streaming or WebSocket route, which cannot use the fast path."""

    methods: str
    path: str
    handler: StreamHandler


AnyRoute = Route | StreamRoute
