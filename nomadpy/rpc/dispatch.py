"""Dispatch an RPC call: check the role, decode the request, check permissions, run the handler and encode the reply.

A NomadError is sent to the caller. Any other exception is a bug: it is logged with its traceback, and the caller sees only its
type.
"""

import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from nomadpy.acl.principal import OPEN, Principal
from nomadpy.pki.roles import Identity
from nomadpy.rpc.acl_guard import Entrance, Guard
from nomadpy.rpc.authorization import Needs, token_reader
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.method import ANYONE, AnyMethod, Method, StreamMethod
from nomadpy.rpc.methods import METHODS
from nomadpy.rpc.metric_names import FIGURES, REQUESTS
from nomadpy.rpc.streams import local_pair
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    IndefiniteError,
    InvalidRequestError,
    NomadError,
    PermissionDeniedError,
    UnsupportedError,
)
from nomadpy.runtime.event_loop.task_owner import Tasks
from nomadpy.runtime.event_loop.task_pacing import Turns
from nomadpy.runtime.metrics import Meter, Registry

log = logs.get(__name__)

_encoder = msgspec.msgpack.Encoder()
_IDENTITY_KINDS = {"workload": "alloc", "node": "client"}


class CallContext(msgspec.Struct, frozen=True, kw_only=True):
    """The caller of an RPC method. `connection` can be used to call back, and is None for in-process calls.

    `peer` is the connection's certificate identity, and `principal` is the requester and its permissions. `needs` lists the
    method's capabilities, any one of which is enough.
    """

    peer: Identity
    address: str = "local"
    connection: Caller | None = None
    principal: Principal = OPEN
    needs: Needs = ()


type Handler[Q: msgspec.Struct, R: msgspec.Struct] = Callable[[CallContext, Q], Awaitable[R]]
type StreamHandler[Q: msgspec.Struct] = Callable[[CallContext, Q, Stream], Awaitable[None]]


class Dispatcher:
    """The methods that this agent serves."""

    def __init__(self, metrics: Registry | None = None) -> None:
        """metrics: the registry for call counters and timers, or None to disable them."""
        self._handlers: dict[AnyMethod[Any], Callable[..., Awaitable[Any]]] = {}
        self._meters: dict[AnyMethod[Any], Meter] = {}
        self._rates: dict[AnyMethod[Any], tuple[str, Callable[[Any], str]]] = {}
        self._metrics = metrics
        self._turns = Turns()
        self.cancellations = Turns()
        """Paces the cancellation of calls on closed connections."""
        self.guard: Guard | None = None
        """Checks callers' permissions. If None, only the certificate's role is checked."""

    def register[Q: msgspec.Struct, R: msgspec.Struct](
        self,
        method: Method[Q, R],
        handler: Handler[Q, R],
        *,
        route: Callable[[Handler[Q, R]], Handler[Q, R]] = lambda handler: handler,
    ) -> None:
        """Register a handler for a method. Raises ValueError if the method is unknown or already has one.

        `route` wraps the handler to forward calls. Permissions are checked only by the agent that runs the handler.
        """
        if method.roles != ANYONE:
            self._add(method, route(handler))
            return
        entrance = Entrance(method)

        def guarded(context: CallContext, request: Q) -> Awaitable[R]:
            guard = self.guard
            if guard is None or not guard.judges(context.peer):
                return handler(context, request)
            return entrance.call(guard, handler, context, request)

        self._add(method, route(guarded))

    def register_stream[Q: msgspec.Struct](
        self, method: StreamMethod[Q], handler: StreamHandler[Q]
    ) -> None:
        """Register a handler for a streaming method. The stream closes when the handler returns."""
        if method.roles != ANYONE:
            self._add(method, handler)
            return
        entrance = Entrance(method)

        def guarded(context: CallContext, request: Q, stream: Stream) -> Awaitable[None]:
            guard = self.guard
            if guard is None or not guard.judges(context.peer):
                return handler(context, request, stream)
            return entrance.stream(guard, handler, context, request, stream)

        self._add(method, guarded)

    def unregister(self, method: AnyMethod[Any]) -> None:
        """Remove a method's handler, so that another can be registered."""
        del self._handlers[method]

    def _add(self, method: AnyMethod[Any], handler: Callable[..., Awaitable[Any]]) -> None:
        if METHODS.get(method.name) is not method:
            raise ValueError(f"{method} is not in the method table")
        if method in self._handlers:
            raise ValueError(f"{method} already has a handler")
        self._handlers[method] = handler
        if self._metrics is not None:
            metric_names = FIGURES[method.name]
            self._meters[method] = self._metrics.meter((REQUESTS,), metric_names.timer)
            self._rates[method] = metric_names.rate, token_reader(method.request)

    @property
    def methods(self) -> list[str]:
        """The names that have a handler."""
        return sorted(method.name for method in self._handlers)

    # -- encoded calls ---------------------------------------------------------------------------------------

    async def dispatch(self, method: str, body: bytes | msgspec.Raw, context: CallContext) -> bytes:
        """Serve a call and return the reply as msgpack. Raises only NomadError."""
        return self.encode_reply(method, await self.dispatch_unencoded(method, body, context))

    async def dispatch_unencoded(
        self, method: str, body: bytes | msgspec.Raw, context: CallContext
    ) -> object:
        """Like `dispatch`, but return the reply's struct."""
        row = self._allowed(METHODS.get(method), method, context, stream=False)
        if isinstance(row, Method) and row.in_turns:
            await self._turns.take()
        return await self._run(row, context, decode_request(row, body))

    @staticmethod
    def encode_reply(method: str, reply: object) -> bytes:
        """Return a reply as msgpack. Raises NomadError."""
        try:
            return _encoder.encode(reply)
        except (TypeError, ValueError, OverflowError, RecursionError) as cause:
            log.exception("rpc reply cannot be encoded", method=method)
            raise NomadError(f"internal error: {type(cause).__name__}") from None

    async def dispatch_stream(
        self, method: str, body: bytes | msgspec.Raw, context: CallContext, stream: Stream
    ) -> None:
        """Serve a streaming call until its handler returns. Raises only NomadError."""
        row = self._allowed(METHODS.get(method), method, context, stream=True)
        await self._run(row, context, decode_request(row, body), stream)

    # -- calls within this process ---------------------------------------------------------------------------

    async def dispatch_local[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, context: CallContext
    ) -> R:
        """Serve an in-process call, passing structs without encoding them. Raises NomadError."""
        self._allowed(method, method.name, context, stream=False)
        _check_request(method, request)
        reply: R = await self._run(method, context, request)
        return reply

    @asynccontextmanager
    async def open_local[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q, context: CallContext
    ) -> AsyncIterator[Stream]:
        """Start a streaming method in this process; leaving the block cancels its handler."""
        self._allowed(method, method.name, context, stream=True)
        _check_request(method, request)
        caller_end, handler_end = local_pair()

        async def serve() -> None:
            error: NomadError | None = NomadError("internal error: the handler was cancelled")
            try:
                await self._run(method, context, request, handler_end)
                error = None
            except NomadError as cause:
                error = cause
            finally:
                handler_end.end(error)

        tasks = Tasks()
        tasks.start(serve(), name=f"rpc {method}")
        try:
            yield caller_end
        finally:
            await tasks.close()

    # -- shared ----------------------------------------------------------------------------------------------

    def _allowed(
        self, row: AnyMethod[Any] | None, name: str, context: CallContext, *, stream: bool
    ) -> AnyMethod[Any]:
        if row is None or row not in self._handlers:
            raise UnsupportedError(f"rpc method {name[:80]!r} is not served by this node")
        if context.peer.role not in row.roles:
            raise PermissionDeniedError()
        if row.stream is not stream:
            raise InvalidRequestError(f"{name} is {'not ' if stream else ''}a stream")
        return row

    def _count(self, row: AnyMethod[Any], context: CallContext, request: Any) -> None:
        """Count a call by token accessor, allocation or node, falling back to the certificate's role."""
        assert self._metrics is not None
        name, token_of = self._rates[row]
        guard = self.guard
        if row.roles != ANYONE:
            identity = context.peer.role
        elif guard is None or not guard.required:
            identity = "token:acls-disabled"
        elif (principal := guard.known(token_of(request), live=False)) is None:
            identity = "unknown"
        else:
            identity = f"{_IDENTITY_KINDS.get(principal.kind, 'token')}:{principal.accessor_id}"
        self._metrics.count_for(name, identity)

    async def _run(self, row: AnyMethod[Any], *arguments: Any) -> Any:
        # Keep this in a single coroutine, because it runs for every call.
        meter = self._meters.get(row)
        started_s = 0.0 if meter is None else meter.begin()
        try:
            if meter is not None:
                self._count(row, arguments[0], arguments[1])
            reply = await self._handlers[row](*arguments)
            if isinstance(row, Method) and not isinstance(reply, row.reply):
                raise TypeError(
                    f"the handler replied {type(reply).__name__}, not {row.reply.__name__}"
                )
        except NomadError:
            raise
        except Exception as cause:
            log.exception("rpc handler failed", method=row.name)
            # Do not return the message, because it may contain data that the caller must not see.
            raise NomadError(f"internal error: {type(cause).__name__}") from None
        finally:
            if meter is not None:
                meter.end(started_s)
        return reply


def decode_request[Q: msgspec.Struct](row: AnyMethod[Q], body: bytes | msgspec.Raw) -> Q:
    """Decode a request struct. Raises InvalidRequestError with the location of the problem."""
    try:
        request: Q = _decoder(row.request).decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as cause:
        raise InvalidRequestError(f"malformed request for {row.name}: {cause}") from cause
    return request


def decode_reply[R: msgspec.Struct](method: Method[Any, R], body: bytes | msgspec.Raw) -> R:
    """Decode a reply struct. Raises IndefiniteError on failure, because the call did run."""
    try:
        reply: R = _decoder(method.reply).decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as cause:
        raise IndefiniteError(f"malformed reply to {method}: {cause}") from cause
    return reply


@functools.cache
def _decoder(kind: type[msgspec.Struct]) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(kind)


def _check_request(row: AnyMethod[Any], request: msgspec.Struct) -> None:
    if not isinstance(request, row.request):
        raise InvalidRequestError(
            f"{row.name} takes {row.request.__name__}, not {type(request).__name__}"
        )
