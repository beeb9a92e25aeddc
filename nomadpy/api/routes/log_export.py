"""/v1/agent/monitor/export: download an agent's log file."""

from aiohttp import web

from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.request import go_bool, target_of, token_of
from nomadpy.api.response import JSON, stream_response
from nomadpy.models.calls import LogExport
from nomadpy.rpc.methods import inspection
from nomadpy.runtime.errors import InvalidRequestError, UnsupportedError


async def export(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/agent/monitor/export?on_disk=true&plain=&node_id=&server_id=.

    Framed as /v1/agent/monitor is, or raw with plain=true.
    """
    query = request.query
    node_id, server_id = target_of(api, request)
    if query.get("service_name"):
        raise UnsupportedError(
            "the agent cannot export the systemd journal; run journalctl on its host, or set log_file and use "
            "on_disk=true"
        )
    if not go_bool(query.get("on_disk", ""), "on_disk"):
        raise InvalidRequestError("either on_disk=true or service_name is required")
    if go_bool(query.get("follow", ""), "follow"):
        raise InvalidRequestError(
            "an exported log cannot be followed; use /v1/agent/monitor instead"
        )
    plain = go_bool(query.get("plain", ""), "plain")
    call = LogExport(node_id=node_id, server_id=server_id, plain=plain, token=token_of(request))
    method = inspection.NODE_LOG if node_id else inspection.LOG
    async with api.caller.open(method, call) as stream:
        return await stream_response(request, stream, content_type="text/plain" if plain else JSON)


ROUTES = [StreamRoute("GET", "/v1/agent/monitor/export", export)]
