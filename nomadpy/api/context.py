"""What every handler of the API gets, and how a handler is told its route."""

from __future__ import annotations

import asyncio
import dataclasses
import ssl
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from aiohttp import web

from nomadpy.api.client_limit import ClientLimit
from nomadpy.api.local import LocalNode
from nomadpy.api.messages import Reply, Request
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.guard import Guard
from nomadpy.rpc.region_caller import RegionCaller

MEBIBYTE = 1024 * 1024
LOGINS_AT_ONCE, LOGINS_PER_S = 60, 2.0
"""Requests of one client address to the routes that log in. A login by OIDC takes two."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class ApiConfig:
    """Where the API listens, and its limits.

    addresses: `host:port` (port 0 lets the system choose) or `unix:///path`. tls: None serves plain HTTP; to demand
    client certificates (verify_https_client), give a context with verify_mode CERT_REQUIRED. is_revoked: checks them.
    max_body_bytes: a larger request body is answered 413; 32 MiB holds a job with its full 1 MiB source and a
    payload many times over, and a node still survives a hundred of them at once.
    max_connections_per_client: more from one IP address are answered 429 and closed; 0 is no limit; unix sockets
    are never limited. header_timeout_s: from the connection's start (TLS included) to its first whole request head.
    body_timeout_s: for the whole body. keepalive_s: idle time between two requests. unread_timeout_s: a client that takes nothing
    of its answer for so long is dropped. unread_stream_timeout_s: the same for streams, whose reader may be a paused pager.
    prometheus: whether /v1/metrics?format=prometheus answers. response_headers: added to every answer.
    metrics_require_token: whether /v1/metrics requires agent:read.
    local_names_only: refuse requests to other names than this machine's (browsers.py).
    web_interface: whether /ui answers. web_label: a text that it shows on each page, its background and its colour, as CSS
    has them.
    """

    addresses: tuple[str, ...] = ("127.0.0.1:4646",)
    tls: ssl.SSLContext | None = None
    is_revoked: Callable[[bytes], bool] = lambda _der: False
    max_body_bytes: int = 32 * MEBIBYTE
    max_connections_per_client: int = 100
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
    web_interface: bool = True
    web_label: tuple[str, str, str] = ("", "", "")


Around = Callable[
    [web.Request, Callable[[], Awaitable[web.StreamResponse]]], Awaitable[web.StreamResponse]
]
"""Serves a request by calling its second argument."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Api:
    """Handed to every handler."""

    caller: Caller
    local: LocalNode
    config: ApiConfig
    audit: Around | None = None
    """Writes the audit log (audit.py); None without one."""
    guard: Guard | None = None
    """Asked by routes that need no rpc; None where nobody needs a token."""
    admit: Callable[[Api, Request], Awaitable[None]] | None = None
    """Raises an error for requests that are not served here, whatever they ask for."""
    logins: ClientLimit = dataclasses.field(
        default_factory=lambda: ClientLimit(burst=LOGINS_AT_ONCE, per_s=LOGINS_PER_S, what="logins")
    )
    other_region: str = ""
    """The region that `caller` reaches; "" is that of this node."""
    endless: set[asyncio.Timeout] = dataclasses.field(default_factory=set)
    """Deadlines of the responses that are streamed indefinitely. The server expires them when it stops."""

    def in_region(self, region: str) -> Api:
        """The same with a caller that reaches a region; "" changes nothing."""
        if region in ("", self.local.region, self.other_region):
            return self
        caller = RegionCaller(self.caller, region)
        return dataclasses.replace(self, caller=caller, other_region=region)


Handler = Callable[[Api, Request], Awaitable[Reply]]
StreamHandler = Callable[[Api, web.Request], Awaitable[web.StreamResponse]]


class Route(NamedTuple):
    """One row of a module's ROUTES. methods: space separated, or *; path: see routing.Router."""

    methods: str
    path: str
    handler: Handler


class StreamRoute(NamedTuple):
    """A route that answers bit by bit, or over a websocket. Only aiohttp can serve it."""

    methods: str
    path: str
    handler: StreamHandler


AnyRoute = Route | StreamRoute
