"""/v1/usage: usage history and the waste report."""

from __future__ import annotations

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import flags, query_options
from nomadpy.api.response import read_response
from nomadpy.models.usage import UsageRead
from nomadpy.rpc.methods import usage


async def read_usage(api: Api, request: Request) -> Reply:
    """GET /v1/usage; parameters: by, since, until, step, points, node_id, job, service, metric."""
    call = UsageRead(
        options=query_options(api, request),
        flags=flags(request, words=("by", "since", "until", "step", "points", "node_id")),
        jobs=tuple(request.query.getall("job", ())),
        services=tuple(request.query.getall("service", ())),
        metrics=tuple(request.query.getall("metric", ())),
    )
    method = usage.NODE_HISTORY if call.flags.get("by") == "node" else usage.HISTORY
    return await read_response(request, await api.caller.call(method, call))


async def read_waste(api: Api, request: Request) -> Reply:
    """GET /v1/usage/waste; parameters: since, until, job, cpu_price, memory_price."""
    call = UsageRead(
        options=query_options(api, request),
        flags=flags(request, words=("since", "until", "cpu_price", "memory_price")),
        jobs=tuple(request.query.getall("job", ())),
    )
    return await read_response(request, await api.caller.call(usage.WASTE, call))


ROUTES = [
    Route("GET", "/v1/usage", read_usage),
    Route("GET", "/v1/usage/waste", read_waste),
]
