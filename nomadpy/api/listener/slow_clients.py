"""Disconnect clients that stop reading, so that they do not hold memory or a connection slot."""

import asyncio
import fcntl
import struct
import termios

from nomadpy.runtime import logs
from nomadpy.runtime.metrics import Registry

log = logs.get(__name__)

STALLED = "nomad.nomad.http.stalled_clients"


class SlowClient:
    """Watches a connection whose send buffer is over its limit.

    Writers are paused in that state, so the buffer can only shrink. If it does not shrink within the timeout, the connection is
    closed.
    """

    def __init__(self, transport: asyncio.Transport, client: str, metrics: Registry) -> None:
        self._transport = transport
        self._client = client
        self._metrics = metrics
        self._limit_s = 0.0
        self._unsent = 0
        self._timer: asyncio.TimerHandle | None = None

    def pause(self, limit_s: float) -> None:
        """The buffer is full."""
        self._limit_s = limit_s
        self._unsent = _unread(self._transport)
        self._timer = asyncio.get_running_loop().call_later(self._limit_s, self._check_progress)

    def resume(self) -> None:
        """The buffer has drained, or the client disconnected."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check_progress(self) -> None:
        unsent = _unread(self._transport)
        if unsent < self._unsent:
            self.pause(self._limit_s)
            return
        self._timer = None
        log.warning(
            "http client dropped: it stopped reading its response",
            client=self._client,
            unsent_bytes=unsent,
            waited_s=self._limit_s,
        )
        self._metrics.count(STALLED)
        self._transport.abort()


def _unread(transport: asyncio.Transport) -> int:
    """Return the number of undelivered bytes, including the socket buffer.

    That buffer holds megabytes and refills in large steps, so ignoring it would make a slow reader look stalled.
    """
    sock = transport.get_extra_info("socket")
    queued = 0
    if sock is not None:
        (queued,) = struct.unpack("i", fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)))
    return int(transport.get_write_buffer_size() + queued)
