"""/v1/status/*, /v1/regions, /v1/system/*, /v1/metrics and the JWKS."""

from nomadpy.api.context import Api, Route
from nomadpy.api.errors import text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import query_options, require
from nomadpy.api.response import json_response, read_response
from nomadpy.api.rpc_handlers import read, reader, writer
from nomadpy.models import calls
from nomadpy.rpc.methods import keyring, operator, status


async def leader(api: Api, request: Request) -> Reply:
    """GET /v1/status/leader: the leader's RPC address, as a JSON string."""
    return await read(api, request, status.LEADER)


async def metrics(api: Api, request: Request) -> Reply:
    """GET /v1/metrics: this agent's metrics as JSON or, if enabled, Prometheus text."""
    if api.config.metrics_require_token:
        await require(api, request, "agent:read")
    prometheus = request.query.get("format") == "prometheus"
    if prometheus and not api.config.prometheus:
        return text_response(415, "Prometheus is not enabled")
    await api.local.metrics.refresh()
    if prometheus:
        response = text_response(200, api.local.metrics.prometheus_text())
        response.headers["Content-Type"] = "text/plain; version=0.0.4; charset=utf-8"
        return response
    return await json_response(request, api.local.metrics.json_body())


async def jwks(api: Api, request: Request) -> Reply:
    """GET /.well-known/jwks.json: the keys that workload identities are signed with."""
    call = calls.Read(options=query_options(api, request))
    response = await read_response(request, await api.caller.call(keyring.JWKS, call))
    response.headers["Cache-Control"] = "public, max-age=300"
    return response


ROUTES = [
    Route("GET", "/v1/status/leader", leader),
    Route("GET", "/v1/status/peers", reader(status.PEERS)),
    Route("GET", "/v1/status/servers", reader(status.SERVERS)),
    Route("GET", "/v1/regions", reader(status.REGIONS)),
    Route("PUT", "/v1/system/gc", writer(operator.GARBAGE_COLLECT, index_header=False)),
    Route(
        "PUT",
        "/v1/system/reconcile/summaries",
        writer(operator.RECONCILE_SUMMARIES, index_header=False),
    ),
    Route("GET", "/v1/metrics", metrics),
    Route("GET", "/.well-known/jwks.json", jwks),
    Route("GET", "/.well-known/openid-configuration", reader(keyring.DISCOVERY)),
]
