"""Readers of the event stream of simulated servers."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.models.calls import EventsRead
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.methods import events


class Reader:
    """Lines of one stream, decoded."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._pending = b""

    async def line(self, *, seconds: float = 60.0) -> Any:
        """The next line. Raises the stream's error, EOFError at its end."""
        async with asyncio.timeout(seconds):
            while b"\n" not in self._pending:
                chunk = await self._stream.receive()
                if chunk is None:
                    raise EOFError
                self._pending += chunk
        line, _, self._pending = self._pending.partition(b"\n")
        return json.loads(line)

    async def frame(self, *, seconds: float = 60.0) -> Any:
        """Return the next line that is not a heartbeat."""
        while not (line := await self.line(seconds=seconds)):
            pass
        return line

    async def event(self, type_: str) -> Any:
        """The next event of a type."""
        while True:
            for event in (await self.frame())["Events"]:
                if event["Type"] == type_:
                    return event


@asynccontextmanager
async def reading(
    server: ServerProcess, *topics: str, token: str = "", namespace: str = "default", **kwargs: Any
) -> AsyncIterator[Reader]:
    """Subscribe to topics such as `Job:web` or `Job` on a server. The default is all topics."""
    keys_by_topic: dict[str, list[str]] = {}
    for selector in topics or ("*",):
        topic, _, key = selector.partition(":")
        keys_by_topic.setdefault(topic, []).append(key or "*")
    options = QueryOptions(token=token, namespace=namespace)
    request = EventsRead(topics=keys_by_topic, options=options, **kwargs)
    async with server.server.open(events.STREAM, request) as stream:
        yield Reader(stream)
