"""/v1/agent/monitor/export: the log file of this node or another."""

from __future__ import annotations

from aiohttp import web

from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.request import go_bool, target_of, token_of
from nomadpy.api.response import JSON, stream_response
from nomadpy.errors import InvalidRequestError, UnsupportedError
from nomadpy.models.calls import LogExport
from nomadpy.rpc.methods import inspection


async def export(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/agent/monitor/export?on_disk=true&plain=&node_id=&server_id=.

    Framed as /v1/agent/monitor is, or raw with plain=true.
    """
    query = request.query
    node_id, server_id = target_of(api, request)
    if query.get("service_name"):
        raise UnsupportedError(
            "the journal is not read by the agent: use journalctl on its machine, or log_file and on_disk=true"
        )
    if not go_bool(query.get("on_disk", ""), "on_disk"):
        raise InvalidRequestError("on_disk=true or a service_name must be given")
    if go_bool(query.get("follow", ""), "follow"):
        raise InvalidRequestError("the file is not followed: use /v1/agent/monitor")
    plain = go_bool(query.get("plain", ""), "plain")
    asked = LogExport(node_id=node_id, server_id=server_id, plain=plain, token=token_of(request))
    method = inspection.NODE_LOG if node_id else inspection.LOG
    async with api.caller.open(method, asked) as stream:
        return await stream_response(request, stream, content_type="text/plain" if plain else JSON)


ROUTES = [StreamRoute("GET", "/v1/agent/monitor/export", export)]
