"""/v1/usage, /v1/ingress/traffic and /v1/ingress/requests: what the clients have recorded."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import flags, query_options
from nomadpy.api.response import read_response
from nomadpy.models.usage import UsageRead
from nomadpy.rpc.methods import requests, usage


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


async def read_traffic(api: Api, request: Request) -> Reply:
    """GET /v1/ingress/traffic; parameters: since, until, job, service."""
    call = _requests_query(api, request)
    return await read_response(request, await api.caller.call(requests.FIGURES, call))


async def read_requests(api: Api, request: Request) -> Reply:
    """GET /v1/ingress/requests; parameters: since, until, job, service, after, limit, status, path, slower_than."""
    call = _requests_query(api, request, "after", "limit", "status", "path", "slower_than")
    return await read_response(request, await api.caller.call(requests.LIST, call))


def _requests_query(api: Api, request: Request, *filters: str) -> UsageRead:
    return UsageRead(
        options=query_options(api, request),
        flags=flags(request, words=("since", "until", *filters)),
        jobs=tuple(request.query.getall("job", ())),
        services=tuple(request.query.getall("service", ())),
    )


ROUTES = [
    Route("GET", "/v1/ingress/traffic", read_traffic),
    Route("GET", "/v1/ingress/requests", read_requests),
    Route("GET", "/v1/usage", read_usage),
    Route("GET", "/v1/usage/waste", read_waste),
]
