"""Stream this process's log over HTTP or RPC.

The output is either plain text, or JSON objects with base64 text and `{}` as a heartbeat every second.
"""

import asyncio
import base64
import collections
import logging
from collections.abc import Awaitable, Callable

from nomadpy.models.calls import MonitorRead
from nomadpy.rpc.caller import Stream
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.logs import Line

HEARTBEAT_S = 1.0
FRAME_BYTES = 64 << 10

_LEVELS = {
    "TRACE": logging.DEBUG,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERROR": logging.ERROR,
}


def level_of(name: str) -> int:
    """The number of a level. Raises InvalidRequestError."""
    level = _LEVELS.get(name.upper())
    if level is None:
        raise InvalidRequestError(f"Unknown log level: {name}")
    return level


async def follow(request: MonitorRead, send: Callable[[bytes], Awaitable[None]]) -> None:
    """Send the recent log lines and then each new one, until canceled or `send` fails.

    A slow reader loses lines, and is told how many. Plain text has no heartbeat, so `send` gets b"" instead.
    """
    with _Tail(request) as tail:
        while True:
            text = await tail.next_text(HEARTBEAT_S)
            if not text:
                await send(b"" if request.plain else b"{}")
            for start in range(0, len(text), FRAME_BYTES):
                part = text[start : start + FRAME_BYTES]
                frame = part if request.plain else b'{"Data":"' + base64.b64encode(part) + b'"}'
                await send(frame)


async def serve(request: MonitorRead, stream: Stream) -> None:
    """Follow the log over an RPC stream."""
    await follow(request, stream.send)


class _Tail:
    """A reader's unsent lines, up to RING_LINES."""

    def __init__(self, request: MonitorRead) -> None:
        self._request = request
        self._level = level_of(request.level)
        self._loop = asyncio.get_running_loop()
        self._lines: collections.deque[Line] = collections.deque()
        self._lost = 0
        self._fresh = asyncio.Event()

    def __enter__(self) -> _Tail:
        for line in list(logs.ring.lines):
            if line.level >= self._level:
                self._add(line)
        logs.ring.attach(self._on_line, self._level)
        return self

    def __exit__(self, *_: object) -> None:
        logs.ring.detach(self._on_line)

    async def next_text(self, timeout_s: float) -> bytes:
        """Return the lines since the last call, or b"" on a timeout."""
        if not self._lines:
            self._fresh.clear()
            if not await wait_at_most(self._fresh, timeout_s):
                return b""
        request = self._request
        lines = [
            line.shown(as_json=request.as_json, with_caller=request.with_caller)
            for line in self._lines
        ]
        self._lines.clear()
        if self._lost:
            lines.insert(0, f"[{self._lost} lines were lost because this reader is too slow]")
            self._lost = 0
        return ("\n".join(lines) + "\n").encode("utf-8", "replace")

    def _on_line(self, line: Line) -> None:
        # Threads log too.
        self._loop.call_soon_threadsafe(self._add, line)

    def _add(self, line: Line) -> None:
        if len(self._lines) >= logs.RING_LINES:
            self._lines.popleft()
            self._lost += 1
        self._lines.append(line)
        self._fresh.set()
