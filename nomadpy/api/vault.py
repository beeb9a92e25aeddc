"""Vault's HTTP conventions: its token header, its error bodies and the LIST method."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

import msgspec
from aiohttp import web, web_protocol
from aiohttp.http_parser import HttpRequestParserPy

from nomadpy.api.audit import Caller
from nomadpy.api.context import Api, ApiConfig, Route
from nomadpy.api.dispatch import ENTRY_KEY, Entry
from nomadpy.api.listener.server import ApiServer
from nomadpy.api.messages import Reply, Request
from nomadpy.api.rate_limit import ClientLimit
from nomadpy.api.routing import ANY_PATH
from nomadpy.runtime.errors import InvalidRequestError, NomadError, PermissionDeniedError

_BURST, _REQUESTS_PER_S = 500, 50.0
_READ_BUFFER_BYTES = 1 << 16

Identify = Callable[[], Awaitable[tuple[str, str]]]
"""Returns the task's workload identity and namespace, for the audit log. Raises NomadError."""


class Routes(Protocol):
    """See agent/vault/api.py."""

    def accepts(self, token: str) -> bool: ...

    async def respond(
        self, method: str, path: str, query: Mapping[str, str], token: str
    ) -> tuple[int, dict[str, Any]]: ...


class VaultServer(ApiServer):
    """Serves one task, with its own connection and rate limits."""

    def __init__(self, main: Api, routes: Routes, identify: Identify) -> None:
        """main: the context of the agent's own API."""
        config = ApiConfig(addresses=(), single_client=True)
        api = Api(caller=main.caller, local=main.local, audit=main.audit, config=config)
        app = web.Application()
        entry = app[ENTRY_KEY] = _VaultEntry(api, routes, identify)
        app.router.add_route("*", ANY_PATH, entry.from_aiohttp)
        super().__init__(app)

    def _aiohttp_protocol(self) -> asyncio.Protocol:
        # aiohttp's C parser rejects LIST, and its only switch for the Python one applies to the whole process.
        protocol = super()._aiohttp_protocol()
        assert isinstance(protocol, web.RequestHandler)
        protocol._parser = HttpRequestParserPy(
            protocol,
            asyncio.get_running_loop(),
            _READ_BUFFER_BYTES,
            payload_exception=web.RequestPayloadError,
            auto_decompress=False,
            max_msg_queue_size=web_protocol.MAX_MSG_QUEUE_SIZE,
        )
        return protocol


class _VaultEntry(Entry):
    metric_prefix = "nomad.vault.http"

    def __init__(self, api: Api, routes: Routes, identify: Identify) -> None:
        super().__init__(api, [Route("*", "/{path:.*}", self._handle)])
        self._routes = routes
        self._identify = identify
        self._limit = ClientLimit(burst=_BURST, per_s=_REQUESTS_PER_S, what="Vault requests")

    def is_audited(self, request: Request) -> bool:  # noqa: ARG002
        return self.api.audit is not None

    async def caller_of(self, request: Request) -> Caller:
        if self._routes.accepts(_token_of(request)):
            with contextlib.suppress(NomadError):
                return await self._identify()
        return await super().caller_of(request)

    def error_response(self, error: NomadError) -> Reply:
        message = error.message
        if isinstance(error, PermissionDeniedError):
            # Clients match this text.
            message = f"permission denied: {message.removeprefix('Permission denied: ')}"
        # A 404 from the servers does not mean that the secret is missing. Clients retry a 503.
        status = error.status if error.status in (400, 403, 429) else 503
        return _reply(status, {"errors": [message]})

    async def _handle(self, _: Api, request: Request) -> Reply:
        token = _token_of(request)
        if self._routes.accepts(token):
            self._limit.take("", asyncio.get_running_loop().time())
        if not request.path.startswith("/v1/"):
            raise InvalidRequestError(
                "nomadpy's built-in Vault serves only paths that start with /v1/"
            )
        if request.headers.get("X-Vault-Wrap-TTL"):
            raise InvalidRequestError(
                "response wrapping requires a real Vault; remove X-Vault-Wrap-TTL"
            )
        path = request.path.removeprefix("/v1/")
        return _reply(*await self._routes.respond(request.method, path, request.query, token))


def _token_of(request: Request) -> str:
    bearer = request.headers.get("Authorization", "").removeprefix("Bearer ")
    return request.headers.get("X-Vault-Token") or bearer


def _reply(status: int, body: object) -> Reply:
    headers = {"Content-Type": "application/json", "Cache-Control": "no-store"}
    return Reply(status, headers, msgspec.json.encode(body))
