"""Queue events for one subscriber and deliver them as server-sent events."""

import asyncio
import collections

import msgspec

from nomadpy.models.frameworks.framework_api import FrameworkEvent
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.frames import WINDOW
from nomadpy.runtime.event_loop.notifier import wait_at_most

HEARTBEAT_S = 5.0
MAX_WAITING = 200_000
"""The maximum backlog of events. A slower subscriber is disconnected, and catches up when it
resubscribes.
"""
_CHUNK_BYTES = 32 << 10

_encode = msgspec.json.Encoder().encode


class Outbox:
    """The queue for one stream. Adding an event never blocks."""

    def __init__(self) -> None:
        self._events = collections.deque([FrameworkEvent(type="SUBSCRIBED")])
        self._wake = asyncio.Event()
        self._closed = False

    @property
    def waiting(self) -> int:
        """The number of unsent events."""
        return len(self._events)

    def put(self, event: FrameworkEvent) -> None:
        """Queue an event."""
        if len(self._events) >= MAX_WAITING:
            self.close()
        if not self._closed:
            self._events.append(event)
            self._wake.set()

    def close(self, error: str = "") -> None:
        """Close the stream and drop queued events. error: why the reader must not resubscribe."""
        self._events.clear()
        if error:
            self._events.append(FrameworkEvent(type="ERROR", message=error))
        self._closed = True
        self._wake.set()

    async def send_to(self, stream: Stream) -> None:
        """Send events until the outbox is closed, and heartbeats while there are none."""
        while self._events or not self._closed:
            if not self._events:
                await self._wait()
            chunk = bytearray()
            while self._events and len(chunk) < _CHUNK_BYTES:
                event = self._events.popleft()
                chunk += b"event: %b\ndata: %b\n\n" % (event.type.encode(), _encode(event))
            for start in range(0, len(chunk), WINDOW):
                await stream.send(bytes(chunk[start : start + WINDOW]))

    async def _wait(self) -> None:
        self._wake.clear()
        if not await wait_at_most(self._wake, HEARTBEAT_S):
            self.put(FrameworkEvent(type="HEARTBEAT"))
