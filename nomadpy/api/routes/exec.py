"""Bridge the WebSockets of /v1/client/allocation/:id/exec and /v1/job/:id/action to the ClientAlloc.Exec stream.

The caller sends {"stdin": ...}, {"tty_size": ...} and {} as a keepalive. It receives {"stdout": ...}, {"stderr": ...} and
finally {"exited": true, "result": {"exit_code": 0}}. Errors before the upgrade are HTTP responses. Later ones are close frames,
with code 1011 for a 500 and 1008 otherwise.
"""

import asyncio
import contextlib
from typing import Any

import msgspec
from aiohttp import WSCloseCode, WSMsgType, web

from nomadpy.acl.missing_permission import HEADER
from nomadpy.api.context import MEBIBYTE, Api
from nomadpy.api.cross_site import is_own_origin
from nomadpy.api.errors import refusal_reason
from nomadpy.api.request import go_bool, query_options, token_of
from nomadpy.models import calls
from nomadpy.models.calls.to_agents import PortForwardStart
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.method import StreamMethod
from nomadpy.rpc.methods import client, faults
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    PermissionDeniedError,
    TooLargeError,
)

HANDSHAKE_S = 10.0
PING_S = 30.0
_SILENT_PINGS = 1.5
"""A client that sends nothing, not even a pong, for this many PING_S intervals is considered disconnected."""
_REASON_BYTES = 123  # what a close frame holds


class _Handshake(msgspec.Struct):
    version: int = 0
    auth_token: str = ""


async def exec_(api: Api, request: web.Request) -> web.StreamResponse:
    """GET (websocket) ...?task=&command=["/bin/sh"]&tty=&ws_handshake=."""
    query_options(api, request)
    query = request.query
    try:
        command = msgspec.json.decode(query.get("command", ""), type=list[str])
    except msgspec.MsgspecError as cause:
        raise InvalidRequestError(
            f'command must be a JSON array of strings, e.g. ["/bin/sh"]: {cause}'
        ) from cause
    if not command:
        raise InvalidRequestError("command must not be empty")
    start = calls.ExecStart(
        alloc_id=request.match_info["id"], task=query.get("task", ""), command=command
    )
    return await _run(api, request, start)


async def action(api: Api, request: web.Request) -> web.StreamResponse:
    """GET (websocket) /v1/job/:id/action?allocID=&task=&action=&tty=&ws_handshake=."""
    query_options(api, request)
    query = request.query
    for name in ("allocID", "task", "action"):
        if not query.get(name):
            raise InvalidRequestError(f"query parameter {name} is missing")
    start = calls.ExecStart(alloc_id=query["allocID"], task=query["task"], action=query["action"])
    return await _run(api, request, start)


async def port_forward(api: Api, request: web.Request) -> web.StreamResponse:
    """GET (websocket) /v1/client/allocation/:id/port-forward?port=. agent/port_forward.py describes the messages."""
    query_options(api, request)
    port = request.query.get("port", "")
    if not 0 < len(port) <= 128:
        raise InvalidRequestError("query parameter port must be a port label or number")
    start = PortForwardStart(alloc_id=request.match_info["id"], task="", port=port)
    return await _run(api, request, start, client.ALLOC_PORT_FORWARD)


async def relay(api: Api, request: web.Request) -> web.StreamResponse:
    """GET (websocket) /v1/client/allocation/:id/relay. faults/relay/messages.py describes the messages."""
    query_options(api, request)
    start = calls.ExecStart(alloc_id=request.match_info["id"], task="")
    return await _run(api, request, start, faults.RELAY)


async def _run(
    api: Api,
    request: web.Request,
    start: calls.ExecStart,
    method: StreamMethod[Any] = client.ALLOC_EXEC,
) -> web.StreamResponse:
    query = request.query
    tty = go_bool(query.get("tty", ""), "tty")
    handshake = go_bool(query.get("ws_handshake", ""), "ws_handshake")
    _same_origin(request)
    # aiohttp's heartbeat would also end a session whose pongs wait behind input that the command has not read yet.
    socket = web.WebSocketResponse(receive_timeout=_SILENT_PINGS * PING_S, max_msg_size=MEBIBYTE)
    if not socket.can_prepare(request).ok:
        raise InvalidRequestError("this route requires a WebSocket upgrade request")
    await socket.prepare(request)
    try:
        token = await _handshake_token(socket) if handshake else token_of(request)
        start = msgspec.structs.replace(
            start, tty=tty, token=token, namespace=query.get("namespace", "")
        )
        async with api.caller.open(method, start) as stream:
            await _bridge(socket, stream)
        await socket.close(code=WSCloseCode.OK)
    except NomadError as error:
        code = WSCloseCode.INTERNAL_ERROR if error.status == 500 else WSCloseCode.POLICY_VIOLATION
        reason = refusal_reason(error) if HEADER in request.headers else ""
        await socket.close(
            code=code, message=_reason(f"{error.message}: {reason}" if reason else error.message)
        )
    return socket


async def _bridge(socket: web.WebSocketResponse, stream: Stream) -> None:
    """Pass frames both ways until the node has finished, or the client has gone. Raises the node's NomadError."""
    failure: list[NomadError] = []

    async def to_client() -> None:
        try:
            while (chunk := await stream.receive()) is not None:
                await socket.send_str(chunk.decode("utf-8", "replace"))
        except NomadError as error:
            failure.append(error)

    async def ping() -> None:
        with contextlib.suppress(ConnectionError):  # the client has gone
            while True:
                await asyncio.sleep(PING_S)
                await socket.ping()

    async def from_client() -> None:
        try:
            await to_node()
        except TimeoutError:
            failure.append(InvalidRequestError("the client did not respond to a ping"))

    async def to_node() -> None:
        try:
            async for message in socket:
                if message.type is WSMsgType.TEXT:
                    await stream.send(message.data.encode())
                elif message.type is WSMsgType.BINARY:
                    await stream.send(message.data)
        except NomadError as error:
            if isinstance(error, TooLargeError):
                failure.append(error)
                return
            # The stream has ended. to_client still delivers the rest of the output, and then the error if there is one.
            async for _ in socket:
                continue

    async with asyncio.TaskGroup() as group:
        ends = {
            group.create_task(to_client(), name="exec-to-client"),
            group.create_task(from_client(), name="exec-to-node"),
            group.create_task(ping(), name="exec-ping"),
        }
        # The session ends as soon as either side does. If the caller disconnects, the process must be notified immediately.
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        for end in ends:
            end.cancel()
    if failure:
        raise failure[0]


async def _handshake_token(socket: web.WebSocketResponse) -> str:
    """The token of the first message, for browsers, which cannot set headers on a websocket."""
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            hello = msgspec.json.decode(await socket.receive_str(), type=_Handshake)
    except TimeoutError as cause:
        raise InvalidRequestError("no handshake message was received") from cause
    except (TypeError, msgspec.MsgspecError) as cause:
        raise InvalidRequestError("the first message must be the handshake") from cause
    if hello.version != 1:
        raise InvalidRequestError("handshake version is not supported; use 1")
    return hello.auth_token


def _same_origin(request: web.Request) -> None:
    """Prevent a cross-origin page from opening a shell with the user's certificate or network access."""
    origin = request.headers.get("Origin")
    if origin and not is_own_origin(origin, request.host):
        raise PermissionDeniedError("request origin not allowed for websocket")


def _reason(text: str) -> bytes:
    return text.encode()[:_REASON_BYTES].decode("utf-8", "ignore").encode()
