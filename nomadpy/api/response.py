"""Build HTTP responses from RPC results: Content-Type, index headers, ?pretty and gzip.

Streams are never compressed, so that each line is delivered immediately.
"""

import asyncio
import re
from typing import Any

import msgspec
from aiohttp import hdrs, web

from nomadpy.api.body_encoding import in_form
from nomadpy.api.messages import Reply, Request
from nomadpy.models.envelope import Answer
from nomadpy.rpc.caller import Stream
from nomadpy.runtime.errors import NomadError

JSON = "application/json"
# Longer than a rejection takes, including waits for a leader and for a node's connection.
PATIENCE_S = 60.0

_GZIP = re.compile(r"gzip(?![ \t]*;[ \t]*q=0(?:\.0*)?[ \t]*(?:,|$))", re.IGNORECASE)
UNTRUSTED_HEADERS = {
    # Task output is served from the agent's origin, so browsers must not sniff or execute it.
    "X-Content-Type-Options": "nosniff",
    "X-XSS-Protection": "1; mode=block",
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; sandbox",
}


async def read_response(request: Request, answer: Answer) -> Reply:
    """Build a read response, with all three index headers if the last contact is known."""
    headers: dict[str, str] = {}
    if answer.last_contact_ms >= 0:
        headers["X-Nomad-Index"] = str(answer.index)
        headers["X-Nomad-Lastcontact"] = str(answer.last_contact_ms)
        headers["X-Nomad-Knownleader"] = "true" if answer.known_leader else "false"
    elif answer.index:
        headers["X-Nomad-Index"] = str(answer.index)
    if answer.next_token:
        headers["X-Nomad-Nexttoken"] = answer.next_token
    if (
        answer.body
        and "pretty" not in request.rel_url.raw_query_string
        and not accepts_gzip(request)
    ):
        # The common case: the body stays as it is.
        headers["Vary"] = "Accept-Encoding"
        headers["Content-Type"] = JSON
        return Reply(200, headers, answer.body)
    return await body_response(request, answer.body, headers)


async def write_response(request: Request, answer: Answer, *, index_header: bool = True) -> Reply:
    """Build a write response. It has the index header even if nothing changed and the index is 0."""
    headers = {"X-Nomad-Index": str(answer.index)} if index_header else {}
    return await body_response(request, answer.body, headers)


async def json_response(
    request: Request, value: Any, *, status: int = 200, content_type: str = JSON
) -> Reply:
    """Encode a local value as JSON, using the structs' wire names."""
    body = value if isinstance(value, bytes) else msgspec.json.encode(value)
    return await body_response(request, body, {}, status=status, content_type=content_type)


async def body_response(
    request: Request,
    body: bytes,
    headers: dict[str, str],
    *,
    status: int = 200,
    content_type: str = JSON,
    is_json: bool = True,
) -> Reply:
    """Build a response, indented and compressed as requested. An empty body has no Content-Type.

    is_json: False for a body that cannot be indented.
    """
    headers = {**headers, "Vary": "Accept-Encoding"}
    if not body:
        return Reply(status, headers)
    headers["Content-Type"] = content_type
    gzip = accepts_gzip(request)
    if gzip:
        headers["Content-Encoding"] = "gzip"
    body = await in_form(body, pretty=is_json and _wants_pretty(request), gzip=gzip)
    return Reply(status, headers, body)


def accepts_gzip(request: Request) -> bool:
    """Whether Accept-Encoding lists gzip with a nonzero weight."""
    accepted = request.headers.get(hdrs.ACCEPT_ENCODING)
    return accepted is not None and _GZIP.search(accepted) is not None


async def compressed(request: Request, reply: Reply) -> Reply:
    """Compress a finished small answer (an error) when the request accepts it."""
    if reply.body and accepts_gzip(request):
        reply.headers["Content-Encoding"] = "gzip"
        reply.body = await in_form(reply.body, pretty=False, gzip=True)
    return reply


async def stream_response(
    request: web.Request, stream: Stream, *, content_type: str | None = None
) -> web.StreamResponse:
    """Relay a stream until it ends or the client disconnects.

    For raw files, `content_type` is None and is sniffed from the first chunk, as in Go. An error before the first chunk
    is raised, so it gets its own status. A later error is appended to the body, except that a raw file is aborted so
    that it cannot look complete. An idle log sends empty chunks. Older agents send nothing, so the headers are sent
    after PATIENCE_S.
    """
    async with asyncio.TaskGroup() as group:
        first = group.create_task(_first_chunk(stream), name="stream-first-chunk")
        await asyncio.wait({first}, timeout=PATIENCE_S)
        if not first.done():
            return await _relay(request, content_type, b"", stream, first)
    chunk = first.result()
    if isinstance(chunk, NomadError):
        raise chunk
    return await _relay(request, content_type, chunk or b"", stream, first)


async def _begin(
    request: web.Request, content_type: str | None, start: bytes
) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Vary": "Accept-Encoding"})
    if content_type is None:
        response.headers.update(UNTRUSTED_HEADERS)
        content_type = sniffed(start)
    response.headers["Content-Type"] = content_type
    await response.prepare(request)
    return response


async def _first_chunk(stream: Stream) -> bytes | NomadError | None:
    try:
        return await stream.receive()
    except NomadError as error:
        return error


async def _relay(
    request: web.Request,
    content_type: str | None,
    start: bytes,
    stream: Stream,
    first: asyncio.Task[bytes | NomadError | None],
) -> web.StreamResponse:
    response = await _begin(request, content_type, start)
    chunk = await first
    try:
        if isinstance(chunk, NomadError):
            raise chunk
        while chunk is not None:
            await response.write(chunk)
            chunk = await stream.receive()
    except NomadError as error:
        if content_type is None and request.transport is not None:
            request.transport.close()
            return response
        await response.write(error.message.encode("utf-8", "replace"))
    await response.write_eof()
    return response


def sniffed(start: bytes) -> str:
    """Return text/plain unless the data is binary. Markup is served as text, because it comes from a task."""
    if any(byte < 9 or 14 <= byte < 27 or 28 <= byte < 32 for byte in start[:512]):
        return "application/octet-stream"
    return "text/plain; charset=utf-8"


def _wants_pretty(request: Request) -> bool:
    if "pretty" not in request.rel_url.raw_query_string:
        return False
    value = request.query.get("pretty")
    return value is not None and value != "0"
