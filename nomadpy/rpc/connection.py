"""A connection between two agents, with calls and streams in both directions.

`call` and `open` work while `run` is reading, and the dispatcher serves the peer's requests. Memory is bounded for active and
queued requests, unsent bytes and each stream's window. Framing is in frames.py, and dialing and accepting are in pool.py and
listener.py.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from nomadpy.models.envelope import Answer
from nomadpy.pki.roles import Identity
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext, Dispatcher, decode_reply
from nomadpy.rpc.frames import (
    Cancel,
    Chunk,
    Credit,
    Error,
    Finish,
    Frame,
    Multiplexer,
    Open,
    Ping,
    ProtocolError,
    Reply,
    Request,
    ping,
    pong,
)
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.network import ByteStream
from nomadpy.rpc.streams import Inbox, stream_is_over
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    DefiniteError,
    NomadError,
    UnreachableError,
    UnsupportedError,
)
from nomadpy.runtime.response_budget import LARGE_BYTES, RESPONSES

log = logs.get(__name__)

READ_SIZE = 256 * 1024
KEEPALIVE_S = 30.0
MISSES_ALLOWED = 2
MAX_RUNNING = 4096
"""Each request that waits for a run on a client's API is a call, and those must leave room for its heartbeats."""
MAX_WAITING = 1024
MAX_WAITING_BYTES = 64 * 1024 * 1024

# Senders block above SEND_HIGH, but pongs and credits do not. Exceeding QUEUED_LIMIT means that the peer is sending
# requests without reading the responses.
SEND_HIGH = 1024 * 1024
QUEUED_LIMIT = 64 * 1024 * 1024

_encoder = msgspec.msgpack.Encoder()


class Connection:
    """One end of a connection. The `dialer` uses odd call IDs."""

    def __init__(
        self,
        stream: ByteStream,
        dispatcher: Dispatcher | None,
        *,
        dialer: bool,
        keepalive_s: float = KEEPALIVE_S,
        max_running: int = MAX_RUNNING,
        max_waiting: int = MAX_WAITING,
    ) -> None:
        """If `dispatcher` is None, the peer cannot make calls.

        Up to `max_running` incoming calls run concurrently, and `max_waiting` more are queued. The rest get status 429.
        """
        self._stream = stream
        self._dispatcher = dispatcher
        self._frames = Multiplexer(dialer=dialer)
        self._keepalive_s = keepalive_s
        self._max_running = max_running
        self._max_waiting = max_waiting
        self._group: asyncio.TaskGroup | None = None
        self._closed = False
        self._leaving = False
        self._close_reason = ""
        self._calls: dict[int, asyncio.Future[msgspec.Raw]] = {}
        self._streams: dict[int, ConnectionStream] = {}
        self._running: dict[int, asyncio.Task[None]] = {}
        self._waiting: dict[int, _Incoming] = {}
        self._waiting_bytes = 0
        self._out: list[bytes] = []
        self._out_size = 0
        self._flush_planned = False
        self._send_turn = asyncio.Lock()
        self._large_reply_turn = asyncio.Lock()
        self._received_recently = False
        self._probes = 0
        self.received_data = False
        """Whether the peer has sent any data yet."""
        self._context = CallContext(peer=stream.peer, address=stream.peer_address, connection=self)

    @property
    def peer(self) -> Identity:
        """The peer's identity."""
        return self._stream.peer

    @property
    def address(self) -> str:
        """host:port of the other end."""
        return self._stream.peer_address

    @property
    def closed(self) -> bool:
        """Whether calls can no longer be made."""
        return self._closed

    # -- lifecycle -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Serve until a disconnect, a protocol error, `close` or cancellation. Call only once."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                pinger = group.create_task(self._keep_alive(), name=f"keepalive {self.address}")
                try:
                    await self._read()
                    await self._cancel_in_batches()
                finally:
                    self._lost("the connection was closed from this side")
                    pinger.cancel()
                    for task in self._running.values():
                        task.cancel()
        finally:
            if self._leaving:
                self._stream.close()
            else:
                self._stream.abort()

    def close(self) -> None:
        """Flush queued data and close. In-flight calls fail, and `run` returns soon after."""
        self._flush()
        self._lost("the connection was closed from this side")
        self._leaving = True
        self._stream.close()

    @property
    def missed_probes(self) -> int:
        """How many whole intervals between calls to `probe` have passed without data from the peer."""
        return max(0, self._probes - 1)

    def probe(self) -> None:
        """Ping the peer if it has sent nothing since the last call."""
        self._probes += 1
        if self.missed_probes == 1:
            self._post(ping(0))

    def abandon_calls(self) -> None:
        """Fail the calls in progress with ConnectionLostError. Streams continue if the peer recovers."""
        for future in self._calls.values():
            if not future.done():
                future.set_exception(
                    ConnectionLostError(f"{self.address}: the peer is not responding")
                )

    async def _cancel_in_batches(self) -> None:
        """Cancel calls in batches, because a connection can carry a thousand and many connections can close together."""
        if self._dispatcher is not None:
            for task in list(self._running.values()):
                await self._dispatcher.cancellations.take()
                task.cancel()

    async def _read(self) -> None:
        while not self._closed:
            try:
                data = await self._stream.read(READ_SIZE)
                if not data:
                    self._lost(self._close_message("the peer closed the connection"))
                    return
                self._received_recently = self.received_data = True
                self._probes = 0
                for frame in self._frames.receive(data):
                    self._handle(frame)
            except ProtocolError as error:
                self._lost(f"the peer violated the protocol: {error}")
                log.warning(
                    "connection closed: protocol violation",
                    address=self.address,
                    peer=self.peer.name,
                    reason=str(error),
                )
                return
            except OSError as error:
                self._lost(self._close_message(f"the connection failed: {error}"))
                return

    def _close_message(self, text: str) -> str:
        return (
            text
            if self.received_data
            else f"{text} before sending anything; it may have rejected our certificate"
        )

    async def _keep_alive(self) -> None:
        misses = 0
        while True:
            await asyncio.sleep(self._keepalive_s)
            if self._received_recently:
                self._received_recently, misses = False, 0
                continue
            if misses >= MISSES_ALLOWED:
                log.warning(
                    "connection closed: no response", address=self.address, peer=self.peer.name
                )
                self._lost("the peer is not responding")
                self._stream.abort()
                return
            misses += 1
            self._post(ping(misses))

    def _lost(self, reason: str) -> None:
        """Notify all waiters that the connection is lost. If called again, the first reason is kept."""
        if not self._closed:
            self._close_reason = reason
        self._closed = True
        calls, self._calls = self._calls, {}
        for future in calls.values():
            if not future.done():
                future.set_exception(self._lost_error())
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            stream.ended(self._lost_error())
        self._waiting.clear()

    def _lost_error(self) -> ConnectionLostError:
        return ConnectionLostError(f"{self.address}: {self._close_reason}")

    # -- outgoing calls --------------------------------------------------------------------------------------

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Return the method's reply struct.

        Raises the peer's NomadError, UnreachableError if the connection was already closed (definite), or
        ConnectionLostError or DeadlineError (indefinite).
        """
        body = _encoder.encode(request)
        try:
            async with asyncio.timeout(timeout_s):
                return decode_reply(method, await self._exchange(method.name, body))
        except TimeoutError as cause:
            raise DeadlineError(
                f"{self.address}: no response to {method} within {timeout_s:g} seconds"
            ) from cause

    async def _exchange(self, method: str, body: bytes) -> msgspec.Raw:
        await self._wait_for_capacity()
        self._check_open()
        call_id, data = self._frames.request(method, body)
        future: asyncio.Future[msgspec.Raw] = asyncio.get_running_loop().create_future()
        self._calls[call_id] = future
        self._post(data)
        try:
            return await future
        finally:
            if self._calls.pop(call_id, None) is not None:
                self._post(self._frames.cancel(call_id))

    @asynccontextmanager
    async def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AsyncIterator[Stream]:
        """Start a streaming method. Exiting the block closes it on both sides.

        Raises UnreachableError immediately if the connection is closed. The peer's errors are raised by the stream.
        """
        body = _encoder.encode(request)
        await self._wait_for_capacity()
        self._check_open()
        call_id, data = self._frames.open(method.name, body)
        stream = self._streams[call_id] = ConnectionStream(self, call_id)
        self._post(data)
        try:
            yield stream
        finally:
            stream.ended(None)
            if self._streams.pop(call_id, None) is not None:
                self._post(self._frames.cancel(call_id))

    def _check_open(self) -> None:
        if self._closed:
            raise UnreachableError(f"{self.address}: {self._close_reason}")

    # -- incoming frames -------------------------------------------------------------------------------------

    def _handle(self, frame: Frame) -> None:
        match frame:
            case Request() | Open():
                self._admit(frame)
            case Reply(id=call_id, body=body):
                if (future := self._calls.pop(call_id, None)) is not None:
                    if not future.done():
                        future.set_result(body)
                elif (stream := self._streams.pop(call_id, None)) is not None:
                    stream.ended(None)
            case Error(id=call_id, error=raw):
                error = _error_from(raw)
                if (future := self._calls.pop(call_id, None)) is not None:
                    if not future.done():
                        future.set_exception(error)
                elif (stream := self._streams.pop(call_id, None)) is not None:
                    stream.ended(error)
            case Chunk(id=call_id, data=data):
                if (stream := self._streams.get(call_id)) is not None:
                    stream.inbox.put(data)
            case Finish(id=call_id):
                if (stream := self._streams.get(call_id)) is not None:
                    stream.inbox.end()
            case Credit(id=call_id):
                if (stream := self._streams.get(call_id)) is not None:
                    stream.room.set()
            case Cancel(id=call_id):
                if (task := self._running.get(call_id)) is not None:
                    task.cancel()
                elif (waiting := self._waiting.pop(call_id, None)) is not None:
                    self._waiting_bytes -= len(waiting.body)
                if (stream := self._streams.pop(call_id, None)) is not None:
                    stream.ended(None)
            case Ping(id=number):
                self._post(pong(number))
            case _:
                pass

    def _admit(self, frame: Request | Open) -> None:
        if self._dispatcher is None:
            self._fail(
                frame.id, UnsupportedError("this side of the connection does not serve calls")
            )
            return
        call = _Incoming(frame.id, frame.method, bytes(frame.body), isinstance(frame, Open))
        if len(self._running) < self._max_running:
            self._start(call, self._dispatcher)
        elif (
            len(self._waiting) < self._max_waiting
            and self._waiting_bytes + len(call.body) <= MAX_WAITING_BYTES
        ):
            self._waiting[call.id] = call
            self._waiting_bytes += len(call.body)
        else:
            busy = DefiniteError("too many concurrent calls on one connection", status=429)
            self._fail(call.id, busy)
            return
        if call.is_stream:
            self._streams[call.id] = ConnectionStream(self, call.id)

    def _start(self, call: _Incoming, dispatcher: Dispatcher) -> None:
        assert self._group is not None
        task = self._group.create_task(self._serve(call, dispatcher), name=f"rpc {call.method}")
        self._running[call.id] = task
        # Use a callback instead of `finally`, because a task that is canceled before it starts runs none of its code.
        task.add_done_callback(lambda done: self._on_call_done(call, dispatcher, done))

    def _on_call_done(
        self, call: _Incoming, dispatcher: Dispatcher, task: asyncio.Task[None]
    ) -> None:
        """Finish an incoming call: respond if that has not happened yet, and start the next queued call."""
        self._running.pop(call.id, None)
        if (stream := self._streams.pop(call.id, None)) is not None:
            stream.ended(None)
        if self._closed:
            return
        if task.cancelled():
            # Unless the peer canceled the call, it is still waiting.
            self._fail(call.id, NomadError("internal error: the call was cancelled"))
        while self._waiting and len(self._running) < self._max_running:
            waiting = self._waiting.pop(next(iter(self._waiting)))
            self._waiting_bytes -= len(waiting.body)
            self._start(waiting, dispatcher)

    async def _serve(self, call: _Incoming, dispatcher: Dispatcher) -> None:
        """Run an incoming call and respond. Only cancellation propagates."""
        call_id = call.id
        try:
            if call.is_stream:
                stream = self._streams[call_id]
                await dispatcher.dispatch_stream(call.method, call.body, self._context, stream)
                stream.ended(None)
                await self._reply(call_id, b"")
                return
            reply = await dispatcher.dispatch_unencoded(call.method, call.body, self._context)
            if (
                isinstance(reply, Answer)
                and len(reply.body) > LARGE_BYTES
                and reply.last_contact_ms >= 0
            ):
                # Encoding copies the body, which many blocking queries may share, so large reads run one at a time.
                with RESPONSES.hold(reply.body, self) as shared:
                    reply = msgspec.structs.replace(reply, body=shared)
                    async with self._large_reply_turn:
                        await self._reply(call_id, dispatcher.encode_reply(call.method, reply))
            else:
                await self._reply(call_id, dispatcher.encode_reply(call.method, reply))
        except NomadError as error:
            self._fail(call_id, error)

    async def _reply(self, call_id: int, body: bytes) -> None:
        for piece in self._frames.reply(call_id, body):
            await self._wait_for_capacity()
            self._post(piece)

    def _fail(self, call_id: int, error: NomadError) -> None:
        try:
            self._post(self._frames.fail(call_id, error.to_wire()))
        except NomadError, TypeError, ValueError, OverflowError, RecursionError:
            log.exception("failed to send an rpc error", error=type(error).__name__)
            minimal = {"code": error.code, "message": error.message[:4096], "status": error.status}
            self._post(self._frames.fail(call_id, {**minimal, "details": {}}))

    # -- sending -----------------------------------------------------------------------------------------------

    def _post(self, data: bytes) -> None:
        """Queue a frame. Frames from one event loop iteration are sent in a single write."""
        if not data or self._closed:
            return
        self._out.append(data)
        self._out_size += len(data)
        if not self._flush_planned:
            self._flush_planned = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_planned = False
        if not self._out:
            return
        data = self._out[0] if len(self._out) == 1 else b"".join(self._out)
        self._out.clear()
        self._out_size = 0
        self._stream.write(data)
        if self._stream.queued > QUEUED_LIMIT:
            log.warning("connection closed: peer stopped reading", address=self.address)
            self._lost("the peer is not reading its responses")
            self._stream.abort()

    async def _wait_for_capacity(self) -> None:
        """Wait until the peer has read most of the queued data. Waiters resume one at a time."""
        if self._out_size + self._stream.queued <= SEND_HIGH:
            return
        async with self._send_turn:
            while not self._closed and self._out_size + self._stream.queued > SEND_HIGH:
                self._flush()
                try:
                    await self._stream.drain()
                except OSError:
                    return
                # A drain that returns immediately must still yield to the event loop.
                await asyncio.sleep(0)


def _error_from(raw: dict[str, Any]) -> NomadError:
    try:
        return NomadError.from_wire(raw)
    except (TypeError, ValueError, AttributeError) as cause:
        raise ProtocolError(f"malformed error: {cause}") from cause


class _Incoming(msgspec.Struct, frozen=True):
    """A call from the peer. The body is copied, because a view would keep the whole read buffer alive."""

    id: int
    method: str
    body: bytes
    is_stream: bool


class ConnectionStream:
    """A stream over a connection (rpc.caller.Stream), at either end."""

    def __init__(self, connection: Connection, call_id: int) -> None:
        self._connection = connection
        self._id = call_id
        self._stream_closed = False
        self._error: NomadError | None = None
        self._finished = False
        self.inbox = Inbox()
        self.room = asyncio.Event()

    async def receive(self) -> bytes | None:
        """Return the next chunk, or None if the peer has finished. Raises the peer's NomadError if it failed."""
        chunk = await self.inbox.get()
        if chunk is not None:
            self._connection._post(self._connection._frames.consumed(self._id, len(chunk)))
        return chunk

    async def send(self, chunk: bytes) -> None:
        """Send at most 1 MiB, waiting for credit if necessary. Raises NomadError if the stream is closed."""
        connection = self._connection
        while True:
            if self._stream_closed:
                raise self._error or stream_is_over()
            if self._finished:
                raise DefiniteError("cannot send on a finished stream")
            if not connection._frames.may_send(self._id):
                self.room.clear()
                await self.room.wait()
            elif connection._out_size + connection._stream.queued > SEND_HIGH:
                await connection._wait_for_capacity()
                await asyncio.sleep(0)
            else:
                break
        connection._post(connection._frames.chunk(self._id, bytes(chunk)))

    async def finish(self) -> None:
        """Close the sending side. Receiving continues."""
        if not self._finished and not self._stream_closed:
            self._finished = True
            self._connection._post(self._connection._frames.finish(self._id))

    def ended(self, error: NomadError | None) -> None:
        """Mark the stream as closed in both directions. Called by the connection."""
        if not self._stream_closed:
            self._stream_closed = True
            self._error = error
            self.inbox.end(error)
            self.room.set()
