"""/v1/event/stream: cluster events as JSON lines or server-sent events."""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Callable

from aiohttp import hdrs, web

from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.request import query_options
from nomadpy.api.response import JSON
from nomadpy.models.calls import EventsRead
from nomadpy.models.event import ALL, TOPICS
from nomadpy.rpc.methods import events
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConnectionLostError,
    InvalidRequestError,
    NomadError,
    UnreachableError,
)

log = logs.get(__name__)

SERVER_SENT = "text/event-stream"

_INDEX = re.compile(rb'\{"Index":([0-9]+)')
_NUMBER = re.compile(r"[+-]?[0-9]+")


async def stream(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/event/stream?topic=Topic:key&topic=...&index=&namespace=."""
    index, topics = _index(request), _topics(request.query.getall("topic", []))
    call = EventsRead(topics=topics, index=index, options=query_options(api, request))
    server_sent = SERVER_SENT in request.headers.get(hdrs.ACCEPT, "")
    written: Callable[[bytes], bytes] = ServerSent().written if server_sent else bytes
    async with api.caller.open(events.STREAM, call) as opened:
        # A rejected request fails here, with its own status.
        chunk = await opened.receive()
        response = web.StreamResponse(
            headers={
                "Content-Type": SERVER_SENT if server_sent else JSON,
                "Cache-Control": "no-cache",
                "Vary": "Accept-Encoding",
            }
        )
        await response.prepare(request)
        at_line_end = True
        try:
            async with until_shutdown(api):
                while chunk is not None:
                    await response.write(written(chunk))
                    at_line_end = chunk.endswith(b"\n")
                    chunk = await opened.receive()
        except (ConnectionLostError, UnreachableError) as error:
            # Just end the stream. The client reconnects, possibly to another server.
            log.debug("event stream failed", error=error.message)
        except NomadError as error:
            text = error.message.replace("\n", " ").encode("utf-8", "replace")
            if server_sent:
                text = b"event: end\ndata: " + text + b"\n"
            await response.write((b"" if at_line_end else b"\n") + text + b"\n")
    await response.write_eof()
    return response


@contextlib.asynccontextmanager
async def until_shutdown(api: Api) -> AsyncIterator[None]:
    """Leave the block when the agent stops, so that clients see the end of the stream instead of a broken connection."""
    deadline = asyncio.timeout(None)
    try:
        async with deadline:
            api.endless.add(deadline)
            try:
                yield
            finally:
                api.endless.discard(deadline)
    except TimeoutError:
        if not deadline.expired():
            raise


class ServerSent:
    """Converts JSON lines to server-sent events. The index becomes the event ID, and heartbeats become comments."""

    def __init__(self) -> None:
        self._within_line = False

    def written(self, chunk: bytes) -> bytes:
        """Convert the next chunk. A line can be split anywhere except in its first bytes."""
        pieces = []
        for line in chunk.splitlines(keepends=True):
            if not self._within_line:
                match = _INDEX.match(line)
                pieces.append(b": " if match is None else b"id: %b\ndata: " % match[1])
            pieces.append(line)
            self._within_line = not line.endswith(b"\n")
            if not self._within_line:
                pieces.append(b"\n")
        return b"".join(pieces)


def _index(request: web.Request) -> int:
    """Return the starting index. A reconnecting browser sends the last one it received."""
    last = request.headers.get("Last-Event-ID", "")
    text = last or request.query.get("index") or "0"
    if not _NUMBER.fullmatch(text):
        raise InvalidRequestError(
            f'Unable to parse index: strconv.Atoi: parsing "{text}": invalid syntax'
        )
    if len(text) > 20 or not 0 <= int(text) < (1 << 63) - 1:
        raise InvalidRequestError(
            f'Unable to parse index: strconv.Atoi: parsing "{text}": value out of range'
        )
    return int(text) + 1 if last else int(text)


def _topics(values: list[str]) -> dict[str, list[str]]:
    """Map topics to keys. The default is all topics."""
    topics: dict[str, list[str]] = {}
    for value in values or [ALL]:
        topic, colon, key = value.partition(":")
        if ":" in key:
            raise InvalidRequestError(
                f"Invalid topic query: error parsing topics: Invalid key value pair for topic, topic: {value}"
            )
        if topic not in (ALL, *TOPICS):
            raise InvalidRequestError(
                f'Invalid topic query: there is no topic "{topic}"; use {ALL} or one of {", ".join(TOPICS)}'
            )
        topics.setdefault(topic, []).append(key if colon else ALL)
    return topics


ROUTES = [StreamRoute("GET", "/v1/event/stream", stream)]
