"""/v1/event/stream: cluster events as JSON lines or server-sent events."""

from __future__ import annotations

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
    asked = EventsRead(topics=topics, index=index, options=query_options(api, request))
    server_sent = SERVER_SENT in request.headers.get(hdrs.ACCEPT, "")
    written: Callable[[bytes], bytes] = ServerSent().written if server_sent else bytes
    async with api.caller.open(events.STREAM, asked) as opened:
        # A refusal has its own status.
        chunk = await opened.receive()
        response = web.StreamResponse(
            headers={
                "Content-Type": SERVER_SENT if server_sent else JSON,
                "Cache-Control": "no-cache",
                "Vary": "Accept-Encoding",
            }
        )
        await response.prepare(request)
        whole = True
        try:
            async with until_shutdown(api):
                while chunk is not None:
                    await response.write(written(chunk))
                    whole = chunk.endswith(b"\n")
                    chunk = await opened.receive()
        except (ConnectionLostError, UnreachableError) as error:
            # No answer, but the end of one: the client comes back, and may meet another server.
            log.debug("event stream failed", error=error.message)
        except NomadError as error:
            text = error.message.replace("\n", " ").encode("utf-8", "replace")
            if server_sent:
                text = b"event: end\ndata: " + text + b"\n"
            await response.write((b"" if whole else b"\n") + text + b"\n")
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
        """The next part of the stream; a line may be cut anywhere but in its first bytes."""
        pieces = []
        for line in chunk.splitlines(keepends=True):
            if not self._within_line:
                found = _INDEX.match(line)
                pieces.append(b": " if found is None else b"id: %b\ndata: " % found[1])
            pieces.append(line)
            self._within_line = not line.endswith(b"\n")
            if not self._within_line:
                pieces.append(b"\n")
        return b"".join(pieces)


def _index(request: web.Request) -> int:
    """The first index that is wanted. A browser that comes back says which one it had last."""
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
    """From topics to keys; everything when none is named."""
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
