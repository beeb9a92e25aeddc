"""Relay one TCP connection, split its bytes into exchanges, and apply a failure to one of them.

An exchange is the bytes in one direction, followed by those in the other. Apart from an HTTP status, each failure only
resets, closes, delays or stalls the connection. A network can do that at any byte, so it is realistic even for an unknown protocol.
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable
from http import HTTPStatus

from msgspec.structs import replace

from nomadpy.faults.relay import protocols
from nomadpy.faults.relay.messages import (
    DELAY_CALL,
    DELAY_REPLY,
    DROP,
    HOLD,
    LOSE_REPLY,
    NO_REPLY,
    SHORT_REPLY,
    STATUSES,
    Exchange,
)
from nomadpy.faults.relay.window import Window
from nomadpy.runtime.clock import SystemClock

_CHUNK_BYTES = 64 << 10
_GAP_S = 0.05
"""A message has ended when its sender pauses for this long."""
_TLS_GAP_S = 0.3
"""Longer, because what looks like a reply may be a session ticket that precedes it."""
_LINGER_S = 5.0
_RETRY_AFTER_S = 1
_CLOCK = SystemClock()


class _FinishedError(Exception):
    """A failure has ended the connection in an orderly way."""


class Connection:
    """Both sockets are non-blocking, and belong to whoever calls `run`. window: returns the current window."""

    def __init__(
        self,
        caller: socket.socket,
        callee: socket.socket,
        destination: tuple[str, int],
        window: Callable[[], Window],
    ) -> None:
        self._caller = caller
        self._callee = callee
        self._destination = destination
        self._window = window
        self._loop = asyncio.get_running_loop()
        self._protocol: protocols.Protocol | None = None
        self._exchange: Exchange | None = None
        self._failure = ""
        self._transaction_window = -1

    @property
    def is_held(self) -> bool:
        """Whether a failure has stalled the connection."""
        return self._failure in (HOLD, NO_REPLY)

    async def run(self) -> None:
        """Return when the connection has ended. Unless that was orderly, closing either socket resets it."""
        is_orderly = False
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._pass_requests(), name="relay-requests")
                tasks.create_task(self._pass_replies(), name="relay-replies")
            is_orderly = True
        except* _FinishedError:
            is_orderly = True
        except* OSError:
            pass
        finally:
            if not is_orderly:
                reset_on_close(self._caller)
                reset_on_close(self._callee)

    async def _pass_requests(self) -> None:
        try:
            while data := await self._next_request():
                self._observe_request(data)
                if self._failure == DROP:
                    self._update(failure=DROP)
                    raise ConnectionResetError
                if self._failure in STATUSES:
                    await self._respond_with(int(self._failure))
                if self._failure == DELAY_CALL:
                    await self._delay()
                    self._require_waiting_caller()
                if self._failure == HOLD:
                    self._update(failure=HOLD)
                else:
                    await self._loop.sock_sendall(self._callee, data)
        except OSError:
            self._note_abandoned()
            raise
        self._note_abandoned()
        if self.is_held and self._exchange and self._exchange.failure:
            raise _FinishedError
        self._callee.shutdown(socket.SHUT_WR)

    async def _next_request(self) -> bytes:
        """Wait briefly for a body that follows its headers, because it may have the request's ID."""
        data = await self._loop.sock_recv(self._caller, _CHUNK_BYTES)
        protocol = self._protocol or protocols.from_request(data)
        self._protocol = protocol = protocols.upgraded(protocol, data)
        while len(data) < _CHUNK_BYTES and protocol.is_incomplete(data):
            if not (more := await self._receive_soon(self._caller, _GAP_S)):
                break
            data += more
        return data

    def _observe_request(self, data: bytes) -> None:
        assert self._protocol is not None
        window, label, previous = self._window(), self._protocol.call(data), self._exchange
        has_id = window.has_id(data)
        is_new = previous is None or previous.is_answered or previous.window != window.number
        is_repeated_login = previous is not None and previous.label == label == protocols.CONNECT
        if self._failure or is_repeated_login:
            return
        if label and (is_new or self._protocol.is_multiplexed):
            # A worker commits after every poll, but only one of those transactions is the request's.
            if label.endswith("COMMIT") and self._transaction_window == window.number:
                has_id = True
            exchange = self._new_exchange(label, request_has_id=has_id)
            self._exchange = window.add(replace(exchange, watched=window.watched_in(data)))
            self._failure = window.failure_for(self._exchange, "request")
        if label.endswith(("COMMIT", "ROLLBACK")):
            self._transaction_window = -1
        elif has_id:
            self._transaction_window = window.number

    async def _pass_replies(self) -> None:
        while data := await self._loop.sock_recv(self._callee, _CHUNK_BYTES):
            self._protocol = self._protocol or protocols.from_greeting(data)
            if self._protocol.is_reply(data):
                self._observe_reply(data)
                if self._failure in (LOSE_REPLY, SHORT_REPLY):
                    await self._cut_reply(data)
                if self._failure == NO_REPLY:
                    self._update(failure=NO_REPLY)
                    continue
                if self._failure == DELAY_REPLY:
                    await self._delay()
            await self._loop.sock_sendall(self._caller, data)
        if not self.is_held:
            self._caller.shutdown(socket.SHUT_WR)

    def _observe_reply(self, data: bytes) -> None:
        window, exchange = self._window(), self._exchange
        if exchange is None:
            return
        if not exchange.is_answered and protocols.is_http_error(data):
            exchange = self._exchange = window.update(exchange, is_error=True)
        if not window.has_id(data):
            self._update(is_answered=True, watched=exchange.watched or window.watched_in(data))
            return
        if exchange.window != window.number:
            # A blocking read or a subscription from before the window has delivered the request.
            exchange = window.add(self._new_exchange(exchange.label, is_pushed=True))
        self._transaction_window = window.number
        if exchange.id_reply_ns:
            return
        watched = exchange.watched or window.watched_in(data)
        self._exchange = window.update(
            exchange, is_answered=True, id_reply_ns=_CLOCK.now_ns(), watched=watched
        )
        if not self._failure:
            self._failure = window.failure_for(self._exchange, "reply")

    async def _delay(self) -> None:
        """Wait for the release. The other direction keeps flowing, because requests can share a connection."""
        window = self._window()
        self._update(failure=self._failure)
        self._failure = ""
        if self._exchange is not None and self._exchange.window == window.number:
            await window.released.wait()

    def _require_waiting_caller(self) -> None:
        """Raise OSError if the caller has closed the connection, so that an abandoned call never takes effect."""
        with contextlib.suppress(BlockingIOError):
            if not self._caller.recv(1, socket.MSG_PEEK):
                raise ConnectionResetError

    async def _cut_reply(self, data: bytes) -> None:
        """Let the callee finish first, so that the call has had its whole effect."""
        assert self._protocol is not None
        gap_s = _TLS_GAP_S if self._protocol.name == protocols.TLS else _GAP_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LINGER_S):
                while more := await self._receive_soon(self._callee, gap_s):
                    data += more if len(data) < _CHUNK_BYTES else b""
        self._update(failure=self._failure)
        if self._failure == LOSE_REPLY:
            raise ConnectionResetError
        await self._loop.sock_sendall(self._caller, first_half(data, self._protocol.name))
        self._caller.shutdown(socket.SHUT_WR)
        raise _FinishedError

    async def _respond_with(self, code: int) -> None:
        phrase = HTTPStatus(code).phrase
        lines = [f"HTTP/1.1 {code} {phrase}", "Connection: close", "Content-Type: text/plain"]
        if code == HTTPStatus.TOO_MANY_REQUESTS:
            lines.append(f"Retry-After: {_RETRY_AFTER_S}")
        lines += [f"Content-Length: {len(phrase)}", "", phrase]
        self._update(failure=self._failure, is_answered=True)
        await self._loop.sock_sendall(self._caller, "\r\n".join(lines).encode())
        # Closing a socket with unread data would reset it, and discard the response.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LINGER_S):
                while await self._receive_soon(self._caller, _GAP_S):
                    continue
        raise _FinishedError

    async def _receive_soon(self, source: socket.socket, gap_s: float) -> bytes:
        """Return b"" after a pause. Only the wait can be canceled, so that no bytes are lost."""
        is_readable = asyncio.Event()
        self._loop.add_reader(source, is_readable.set)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(gap_s):
                    await is_readable.wait()
        finally:
            self._loop.remove_reader(source)
        try:
            return source.recv(_CHUNK_BYTES)
        except BlockingIOError:
            return b""

    def _new_exchange(
        self, label: str, *, request_has_id: bool = False, is_pushed: bool = False
    ) -> Exchange:
        assert self._protocol is not None
        return Exchange(
            window=-1,
            number=0,
            started_ns=_CLOCK.now_ns(),
            address=self._destination[0],
            port=self._destination[1],
            protocol=self._protocol.name,
            label=label,
            request_has_id=request_has_id,
            is_pushed=is_pushed,
        )

    def _update(self, **changes: object) -> None:
        if self._exchange is not None:
            self._exchange = self._window().update(self._exchange, **changes)

    def _note_abandoned(self) -> None:
        if self.is_held:
            self._update(is_abandoned=True)


def first_half(reply: bytes, protocol: str) -> bytes:
    """Return the part of a reply that arrives when it is cut short. In HTTP, that is the headers and half of the body."""
    head, separator, body = reply.partition(b"\r\n\r\n")
    if protocol == protocols.HTTP and body:
        return head + separator + body[: len(body) // 2]
    return reply[: len(reply) // 2]


def reset_on_close(connection: socket.socket) -> None:
    """Make `close` send a reset."""
    with contextlib.suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
