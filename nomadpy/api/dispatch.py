"""Request dispatch: routing, metrics and error responses, for both aiohttp and the fast path in connection.py."""

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, Protocol

from aiohttp import web

from nomadpy.api.audit import Answer, Caller
from nomadpy.api.context import AnyRoute, Api, Handler, Route, StreamRoute
from nomadpy.api.cross_site import is_allowed_origin, pages_may_use, refuse_foreign_pages
from nomadpy.api.errors import error_response, text_response
from nomadpy.api.listener.extra_connections import TOO_MANY
from nomadpy.api.listener.request_parser import (
    HeadRequest,
    WholeRequest,
    read_headers,
    read_url,
    split,
    split_write,
)
from nomadpy.api.messages import Reply, Request, to_aiohttp
from nomadpy.api.multipart import is_form
from nomadpy.api.request import IDEMPOTENCY, token_of
from nomadpy.api.response import compressed
from nomadpy.api.routing import Found, Router
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ERROR_HEADER, SUBCODE_HEADER, DefiniteError, NomadError
from nomadpy.runtime.response_budget import LARGE_BYTES, RESPONSES

log = logs.get(__name__)

PIECE_BYTES = 256 * 1024
"""Longer bodies are written in chunks of this size, with backpressure."""


class Connected(Protocol):
    """A connection that is notified while aiohttp handles its requests."""

    def admit(self, request: web.Request) -> bool: ...

    def request_began(self, *, is_stream: bool) -> None: ...

    def request_ended(self, request: web.Request) -> None: ...


class Entry:
    """Selects the handler for a path and method, and turns its exceptions into responses."""

    metric_prefix = "nomad.nomad.http"

    def __init__(self, api: Api, routes: Iterable[AnyRoute]) -> None:
        self.api = api
        self.connections: dict[Any, Connected] = {}  # by aiohttp's protocol
        self._router = Router(routes)
        self._metrics = api.local.metrics
        self._meter = self._metrics.meter(
            (f"{self.metric_prefix}.requests",), f"{self.metric_prefix}.request"
        )
        self._target = functools.lru_cache(maxsize=1024)(self._read_target)

    def plain_read(self, data: bytes) -> tuple[HeadRequest, Handler] | None:
        """Return the request and its handler if `data` is exactly one simple, non-streaming GET."""
        parts = split(data)
        if parts is None:
            return None
        target = self._target(parts[0])
        headers = read_headers(parts[1])
        if target is None or headers is None or "Origin" in headers:
            return None
        url, names, handler = target
        return HeadRequest(url, headers, names), handler

    def plain_write(self, data: bytes, remote: str) -> tuple[WholeRequest, Handler] | None:
        """Like `plain_read`, for one small PUT or POST from the IP address `remote`."""
        parts = split_write(data)
        if parts is None:
            return None
        line, fields, body = parts
        target, headers = self._target(line), read_headers(fields)
        if target is None or headers is None or "Origin" in headers:
            return None
        if len(body) > self.api.config.max_body_bytes or is_form(headers):
            return None
        url, names, handler = target
        return WholeRequest(_method(line), url, headers, names, body=body, remote=remote), handler

    async def answer(self, request: Request, handler: Callable[[Api, Any], Awaitable[Any]]) -> Any:
        """Return the handler's response or error response. Raises ConnectionError if the client disconnected."""
        started_s = self._meter.begin()
        try:
            return await handler(await self.admit(request), request)
        except NomadError as error:
            self._metrics.count(f"{self.metric_prefix}.errors", code=str(error.status))
            reply = self.error_response(error)
            if ERROR_HEADER in request.headers:
                outcome = "definite" if isinstance(error, DefiniteError) else "indefinite"
                reply.headers[ERROR_HEADER] = f"{outcome} {error.code}"
                if error.subcode:
                    reply.headers[SUBCODE_HEADER] = error.subcode
            return await compressed(request, reply)
        except ConnectionResetError, BrokenPipeError:
            # The client disconnected.
            raise
        except Exception as error:
            if _is_disconnect(error):
                raise ConnectionResetError("the client disconnected") from error
            log.exception("request failed", method=request.method, path=request.path)
            return text_response(
                500, f"internal error: {type(error).__name__}; see the agent's log for details"
            )
        finally:
            self._meter.end(started_s)
            # Only for a monitor: a dev agent logs at debug level, and the web UI's polling would bury its other lines.
            if logs.ring.listeners:
                log.debug("request complete", method=request.method, path=request.path)

    async def admit(self, request: Request) -> Api:
        """Return the context for a request's handler. Raises NomadError if the request is not served here."""
        if "Origin" in request.headers or self.api.config.local_names_only:
            refuse_foreign_pages(self.api.config, request)
        if self.api.admit is not None:
            await self.api.admit(self.api, request)
        if "region=" in request.rel_url.raw_query_string:
            return self.api.in_region(request.query.get("region", ""))
        return self.api

    def error_response(self, error: NomadError) -> Reply:
        """Return the response for a handler's error."""
        return error_response(error)

    @contextlib.contextmanager
    def within_budget(self, request: Request, reply: Reply, client: str) -> Iterator[Reply]:
        """Yield the reply to send: a 429 instead of a large read that exceeds the response budget."""
        with contextlib.ExitStack() as stack:
            if len(reply.body) > LARGE_BYTES and request.method == "GET":
                try:
                    reply.body = stack.enter_context(RESPONSES.hold(reply.body, client))
                except NomadError as error:
                    reply.body = b""
                    reply = self.error_response(error)
            yield reply

    async def from_aiohttp(self, request: web.Request) -> web.StreamResponse:
        """Serve a request that aiohttp has read."""
        if not self.is_audited(request):
            return await self._serve(request)
        answer = await self._audited(request, request.transport, lambda: self._serve(request))
        return to_aiohttp(answer) if isinstance(answer, Reply) else answer

    def from_connection(
        self, request: HeadRequest, handler: Handler, transport: asyncio.BaseTransport
    ) -> Awaitable[Any]:
        """Return the reply to a request from the fast path."""
        if not self.is_audited(request):
            return self.answer(request, handler)
        return self._audited(request, transport, lambda: self.answer(request, handler))

    def is_audited(self, request: Request) -> bool:
        """Whether a request goes to the audit log."""
        return self.api.audit is not None and self.api.audit.covers(request)

    async def caller_of(self, request: Request) -> Caller:
        """Return a request's token and namespace, for the audit log."""
        return token_of(request), request.query.get("namespace") or "default"

    async def _audited(
        self,
        request: Request,
        transport: asyncio.BaseTransport | None,
        serve: Callable[[], Awaitable[Answer]],
    ) -> Answer:
        assert self.api.audit is not None
        peer = transport.get_extra_info("peername") if transport else None
        return await self.api.audit.around(request, peer, await self.caller_of(request), serve)

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        if request.method == "OPTIONS" and (
            is_allowed_origin(self.api.config, request) or pages_may_use(self.api, request)
        ):
            return web.Response(status=204)
        match = self._router.find(request.rel_url.raw_path) or _NOTHING
        request.match_info.clear()
        request.match_info.update(match.names)
        route = _route(match, request.method)
        connection = self.connections.get(request.protocol)
        if connection is not None:
            if not connection.admit(request):
                rejection = to_aiohttp(text_response(429, TOO_MANY))
                rejection.force_close()
                return rejection
            connection.request_began(is_stream=isinstance(route, StreamRoute))
        try:
            answer = await self.answer(request, route.handler)
            if not isinstance(answer, Reply):
                response: web.StreamResponse = answer
                return response
            if request.writer.output_size and request.transport is not None:
                # A stream failed after its headers were sent. The client would read the error as part of the body.
                request.transport.close()
            if len(answer.body) > PIECE_BYTES and request.method != "HEAD":
                with self.within_budget(request, answer, request.remote or "") as reply:
                    return await _send_in_pieces(request, reply)
            return to_aiohttp(answer)
        finally:
            if connection is not None:
                connection.request_ended(request)

    def _read_target(self, line: bytes) -> tuple[Any, dict[str, str], Handler] | None:
        url = read_url(line)
        if url is None:
            return None
        match = self._router.find(url.raw_path) or _NOTHING
        method = _method(line)
        route = _route(match, method)
        if not isinstance(route, Route):
            return None
        # The digest of an idempotent write's body is kept in aiohttp's request.
        if method != "GET" and (not route.fast_writes or IDEMPOTENCY in url.query):
            return None
        return url, match.names, route.handler


def _method(line: bytes) -> str:
    return line[: line.index(b" ")].decode()


def _is_disconnect(error: BaseException) -> bool:
    """Streams write inside task groups, and aiohttp fails a blocked write with a plain ConnectionError."""
    if isinstance(error, ExceptionGroup):
        return all(map(_is_disconnect, error.exceptions))
    return type(error) is ConnectionError or isinstance(
        error, ConnectionResetError | BrokenPipeError
    )


def _route(match: Found, method: str) -> AnyRoute:
    return match.by_method.get(method) or match.by_method.get("*") or _WRONG_METHOD


async def _wrong_method(_api: Api, request: Request) -> Reply:
    return await compressed(request, text_response(405, "Invalid method"))


async def _not_found(_api: Api, _request: Request) -> Reply:
    return text_response(404, "")


async def _send_in_pieces(request: web.Request, reply: Reply) -> web.StreamResponse:
    """Send a large body in chunks, to bound the connection's buffer."""
    response = web.StreamResponse(status=reply.status, headers=reply.headers)
    response.content_length = len(reply.body)
    await response.prepare(request)
    body = memoryview(reply.body)
    for start in range(0, len(body), PIECE_BYTES):
        await response.write(body[start : start + PIECE_BYTES])
    await response.write_eof()
    return response


_WRONG_METHOD = Route("*", "", _wrong_method)
_NOTHING = Found({"*": Route("*", "", _not_found)}, {})

ENTRY_KEY: web.AppKey[Entry] = web.AppKey("entry", Entry)
