"""/v1/agent/monitor: stream an agent's log until the caller disconnects."""

import asyncio

from aiohttp import web

from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.request import go_bool, require, token_of
from nomadpy.api.response import JSON, stream_response
from nomadpy.models.calls import MonitorRead
from nomadpy.rpc import log_reader
from nomadpy.rpc.acl_guard import LOOK_AGAIN_S
from nomadpy.rpc.methods import client, operator
from nomadpy.runtime.errors import InvalidRequestError, NomadError


async def monitor(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/agent/monitor?log_level=&log_json=&log_include_location=&plain=&node_id=&server_id=.

    The last lines of the log and then each new one, also of levels that the log itself leaves out. Framed as JSON objects
    with base64 Data and `{}` every second, or raw with plain=true.
    """
    if not api.other_region:
        await require(api, request, "agent:read")
    call = _parse_request(request)
    content_type = "text/plain" if call.plain else JSON
    if not api.other_region and not call.server_id and call.node_id in ("", api.local.node_id):
        return await _own_log(api, request, call, content_type)
    method = client.MONITOR if call.node_id else operator.MONITOR
    async with api.caller.open(method, call) as stream:
        return await stream_response(request, stream, content_type=content_type)


def _parse_request(request: web.Request) -> MonitorRead:
    query = request.query

    def switch(name: str, called: str) -> bool:
        try:
            return go_bool(query.get(name, ""), name)
        except InvalidRequestError as error:
            reason = error.message.partition(": ")[2]
            raise InvalidRequestError(f"Unknown option for {called}: {reason}") from error

    call = MonitorRead(
        node_id=query.get("node_id", ""),
        server_id=query.get("server_id", ""),
        level=query.get("log_level") or "INFO",
        as_json=switch("log_json", "log json"),
        with_caller=switch("log_include_location", "log include location"),
        plain=switch("plain", "plain"),
        token=token_of(request),
    )
    log_reader.level_of(call.level)
    if call.node_id and call.server_id:
        raise InvalidRequestError("Cannot target node and server simultaneously")
    return call


async def _own_log(
    api: Api, request: web.Request, call: MonitorRead, content_type: str
) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Vary": "Accept-Encoding", "Content-Type": content_type})
    await response.prepare(request)
    loop = asyncio.get_running_loop()
    checked_s = loop.time()

    async def send(data: bytes) -> None:
        nonlocal checked_s
        if loop.time() - checked_s >= LOOK_AGAIN_S:
            await require(api, request, "agent:read")
            checked_s = loop.time()
        if data:
            await response.write(data)

    try:
        await log_reader.follow(call, send)
    except NomadError:
        # The token was revoked or cannot be verified.
        return response
    return response


ROUTES = [StreamRoute("GET", "/v1/agent/monitor", monitor)]
