"""Relay bytes in both directions between a client and an instance until both have closed.

Data is read into one shared buffer and written to the other side in the same step. Whatever cannot be written yet
is kept, and reading pauses until it drains, so a slow reader holds at most one buffer.

An instance can exit just as a request reaches it, so an idempotent HTTP/1 request is kept for retry until the first
byte of the response arrives. An instance can also exit after the kernel accepts the connection but before the
client sends anything. In that case another instance can take over, whatever the protocol.

A client whose reused connection closes without a response assumes an expired keep-alive, and sends its request again.
So an HTTP/1 request that is not idempotent gets a 502 if its instance drops it.
"""

import collections
import contextlib
import fcntl
import select
import socket
import struct
import termios
from collections.abc import Callable, Collection

from nomadpy.agent.proxy import http1
from nomadpy.agent.proxy.stats import ServiceStats
from nomadpy.runtime.event_loop.relay_selector import READ, WRITE, RelaySelector

BUFFER_BYTES = 256 * 1024
BUFFER = bytearray(BUFFER_BYTES)
"""The buffer that holds the most recent read."""
BUFFER_VIEW = memoryview(BUFFER)
OPEN_RELAYS: set[Relay] = set()
"""All of this process's relays, for dead_peers.py."""
_KEEPALIVE_S = 30
"""An idle connection is probed after this time, and closed if the peer stays silent as long again."""
_RESET = struct.pack("ii", 1, 0)


class End:
    """One side of a relayed connection."""

    __slots__ = (
        "_events",
        "_pending",
        "_receive",
        "_received",
        "_relay",
        "_selector",
        "_stats",
        "_write",
        "fd",
        "finished",
        "is_client",
        "peer",
        "responded",
        "send",
        "sock",
    )

    peer: End
    send: Callable[[memoryview], int]
    _write: Callable[[memoryview], int]

    def __init__(
        self, sock: socket.socket, selector: RelaySelector, relay: Relay, *, is_client: bool
    ) -> None:
        self.sock = sock
        self.fd = sock.fileno()
        self.is_client = is_client
        self.finished = False
        # Count a request when the client sends after the instance has.
        self.responded = True
        self._selector = selector
        self._relay = relay
        self._receive = sock.recv_into
        self.send = self._write = sock.send
        self._stats = relay.stats
        self._pending = memoryview(b"")
        self._events = READ
        self._received = True
        selector.handle(self.fd, READ, self.ready)

    def ready(self, mask: int) -> None:
        """Handle the events of this side's socket."""
        if mask == READ and self._events == READ:
            self._read()
            return
        if mask & WRITE and self._pending and not self._flush():
            return
        if self._events & READ:
            if mask & ~WRITE:
                self._read()
        elif mask & select.EPOLLERR:
            self._relay.abort()
        elif mask & select.EPOLLHUP and not self._events:
            # The event would fire continuously while the other side is slow.
            self._selector.drop(self.fd)
            self._received = False

    def keep(self, data: memoryview) -> None:
        """Buffer data until the socket is writable, and pause the other side."""
        self._pending = memoryview(bytes(data))
        self.peer.wait(self.peer.interest & ~READ)
        self.wait(self._events | WRITE)

    def send_first(self, data: bytes) -> None:
        """Send this before any data from the other side."""
        self.keep(memoryview(data))

    @property
    def interest(self) -> int:
        """The events that this side is waiting for."""
        return self._events

    def wait(self, events: int) -> None:
        """Wait for these events, and for errors."""
        if events == self._events:
            return
        if self._received:
            self._selector.change(self.fd, events)
        else:
            self._selector.handle(self.fd, events, self.ready)
            self._received = True
        self._events = events

    def _read(self) -> None:
        try:
            count = self._receive(BUFFER)
        except BlockingIOError:
            return
        except OSError:
            if self.is_client or not self._relay.repeat():
                self._relay.abort()
            return
        if not count:
            if not self.is_client and self._relay.repeat():
                return
            self.finish()
            return
        self.pass_on(BUFFER_VIEW[:count])

    def finish(self) -> None:
        """Handle EOF from this side."""
        # An instance that closed before the request arrived has not processed it, so the client may send it again.
        if not self.is_client and self._relay.owes_response and not _unacknowledged(self.sock):
            self.pass_on(memoryview(http1.BAD_GATEWAY))
            if self.sock.fileno() < 0:
                return
        self.finished = True
        self.wait(self._events & ~READ)
        self.peer.end()

    def pass_on(self, data: memoryview) -> None:
        """Forward data to the other side."""
        peer, stats, relay, count = self.peer, self._stats, self._relay, len(data)
        relay.can_reopen = False
        if self.is_client:
            stats.bytes_in += count
            relay.request = b""
            if peer.responded:
                stats.requests += 1
                peer.responded = False
                relay.is_finishing = False
                line = http1.REQUEST_LINE.match(data)
                relay.method = line[1] if line else b""
                if relay.can_repeat and relay.method in http1.REPEATABLE:
                    relay.request = _single_request(count)
        else:
            stats.bytes_out += count
            self.responded = count != http1.CONTINUE_BYTES or data != http1.CONTINUE
            relay.request = b""
        try:
            # Almost always all of it fits.
            sent = peer.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            if not self.is_client or not relay.repeat():
                relay.abort()
            return
        if sent != count:
            peer.keep(data[sent:])

    def _flush(self) -> bool:
        """Send buffered data. Returns True if all of it was sent and the connection is still open."""
        try:
            sent = self._write(self._pending)
        except BlockingIOError:
            return False
        except OSError:
            self._relay.abort()
            return False
        self._pending = self._pending[sent:]
        if self._pending:
            return False
        self.wait(self._events & ~WRITE)
        if self.peer.finished:
            self.end()
            return self.sock.fileno() >= 0
        self.peer.wait(self.peer.interest | READ)
        return self.sock.fileno() >= 0

    def end(self) -> None:
        """The other side has finished sending: forward the EOF once the buffer drains."""
        if self._pending:
            return
        if self.finished:
            self._relay.close()
            return
        try:
            self.sock.shutdown(socket.SHUT_WR)
        except OSError:
            self._relay.abort()


def _single_request(count: int) -> bytes:
    """Return the buffer if it holds one request without a body, or else b"". A pipelined one might be a POST."""
    if BUFFER.find(http1.END_OF_HEAD, 0, count) == count - 4:
        return bytes(BUFFER_VIEW[:count])
    return b""


def _unacknowledged(sock: socket.socket) -> int:
    """Return how many of the bytes sent the peer has not acknowledged."""
    count: int = struct.unpack("i", fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)))[0]
    return count


class Relay:
    """A client connection paired with an instance connection.

    can_repeat: whether the request may be retried on another instance. request: the buffered request, kept until
    the response starts. can_reopen: whether another instance may take over because no bytes have been relayed yet.
    method: that of the latest HTTP/1 request, or b"" for other data. alloc_id: the instance's allocation, if it is known.
    is_finishing: the instance was removed while it had that request.
    """

    __slots__ = (
        "_client",
        "_ended",
        "_instance",
        "_selector",
        "_send_again",
        "alloc_id",
        "can_reopen",
        "can_repeat",
        "is_finishing",
        "method",
        "request",
        "stats",
    )

    def __init__(
        self,
        client: socket.socket,
        instance: socket.socket,
        selector: RelaySelector,
        stats: ServiceStats,
        ended: Callable[[], None],
        send_again: Callable[[bytes], None] | None = None,
        request: bytes = b"",
        ends: tuple[type[End], type[End]] = (End, End),
        *,
        can_reopen: bool = False,
        alloc_id: str = "",
    ) -> None:
        """Both sockets must be connected and nonblocking.

        ended: called once when the relay finishes. send_again: takes over the client socket and the unanswered
        request; None if a retry is impossible or was already used. request: data to send first. ends: the transport
        for each side.
        """
        self.stats = stats
        self.alloc_id = alloc_id
        self.is_finishing = False
        self.request = b""
        self.method = request.partition(b" ")[0]
        self._send_again = send_again
        self.can_reopen = can_reopen
        self.can_repeat = send_again is not None
        self._selector = selector
        self._ended = ended
        self._client = ends[0](client, selector, self, is_client=True)
        self._instance = ends[1](instance, selector, self, is_client=False)
        self._client.peer, self._instance.peer = self._instance, self._client
        if request:
            self._instance.responded = False
            self._instance.send_first(request)
        OPEN_RELAYS.add(self)

    @property
    def sockets(self) -> tuple[socket.socket, socket.socket]:
        """The client and instance sockets."""
        return self._client.sock, self._instance.sock

    @property
    def awaits_response(self) -> bool:
        """Whether the instance has an HTTP/1 request, and has not started its response."""
        return bool(self.method) and not self._instance.responded

    @property
    def owes_response(self) -> bool:
        """Whether that request must not be sent again."""
        return self.awaits_response and self.method not in http1.IDEMPOTENT

    def repeat(self) -> bool:
        """The instance disconnected: retry the request on another one. Returns False if that is not possible."""
        if (
            not (self.request or self.can_reopen)
            or self._send_again is None
            or self._client.finished
        ):
            return False
        for end in (self._client, self._instance):
            self._selector.drop(end.fd)
        self._instance.sock.close()
        OPEN_RELAYS.discard(self)
        self._ended()
        self._send_again(self.request)
        return True

    def abort(self) -> None:
        """One side was reset: reset the other side too, unless that could discard a 502."""
        ends = [self._client, self._instance]
        # The end of an earlier response may still be buffered.
        if self.owes_response and not self._client.interest & WRITE:
            self._instance.responded = True
            with contextlib.suppress(OSError):
                self._client.send(memoryview(http1.BAD_GATEWAY))
                ends.remove(self._client)
        for end in ends:
            if end.sock.fileno() >= 0:
                reset(end.sock)
        self.close()

    def close(self) -> None:
        """Close both sides. A second call does nothing."""
        if self._client.sock.fileno() < 0:
            return
        for end in (self._client, self._instance):
            self._selector.drop(end.fd)
            end.sock.close()
        OPEN_RELAYS.discard(self)
        self._ended()


def mark_finishing(alloc_ids: Collection[str]) -> None:
    """Note the requests that these removed allocations have. Later ones on the same connections might never stop coming."""
    for relay in OPEN_RELAYS:
        if relay.alloc_id in alloc_ids:
            relay.is_finishing = relay.awaits_response


def unfinished_requests() -> dict[str, int]:
    """Count by allocation ID the noted requests whose response has not started."""
    return collections.Counter(
        relay.alloc_id for relay in OPEN_RELAYS if relay.is_finishing and relay.awaits_response
    )


def reset(sock: socket.socket) -> None:
    """Make closing the socket send a reset rather than an EOF."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    except OSError:
        return


def prepare(sock: socket.socket) -> None:
    """Disable Nagle's algorithm and enable keepalives."""
    sock.setblocking(False)
    if sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_S // 3)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
