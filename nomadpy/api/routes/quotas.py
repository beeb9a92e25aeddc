"""/v1/quotas, /v1/quota-usages, /v1/quota, /v1/quota/:name and /v1/quota/usage/:name."""

from __future__ import annotations

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.reads import read, write
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.models import calls
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.rpc.methods import quotas
from nomadpy.runtime.errors import InvalidRequestError


async def list_quotas(api: Api, request: Request) -> Reply:
    """GET /v1/quotas."""
    return await read(api, request, quotas.LIST)


async def list_usages(api: Api, request: Request) -> Reply:
    """GET /v1/quota-usages."""
    return await read(api, request, quotas.LIST_USAGES)


async def read_quota(api: Api, request: Request) -> Reply:
    """GET /v1/quota/:name."""
    return await read(api, request, quotas.GET, request.match_info["name"])


async def read_usage(api: Api, request: Request) -> Reply:
    """GET /v1/quota/usage/:name."""
    return await read(api, request, quotas.GET_USAGE, request.match_info["name"])


async def write_quota(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/quota and /v1/quota/:name."""
    quota = await body_of(api, request, QuotaSpec)
    if request.match_info.get("name", quota.name) != quota.name:
        raise InvalidRequestError("Quota name does not match request path")
    call = calls.QuotaWrite(quota=quota, options=write_options(api, request))
    return await write_response(request, await api.caller.call(quotas.UPSERT, call))


async def delete_quota(api: Api, request: Request) -> Reply:
    """DELETE /v1/quota/:name."""
    return await write(api, request, quotas.DELETE, request.match_info["name"])


ROUTES = [
    Route("GET", "/v1/quotas", list_quotas),
    Route("GET", "/v1/quota-usages", list_usages),
    Route("PUT POST", "/v1/quota", write_quota),
    Route("GET", "/v1/quota/usage/{name}", read_usage),
    Route("GET", "/v1/quota/{name}", read_quota),
    Route("PUT POST", "/v1/quota/{name}", write_quota),
    Route("DELETE", "/v1/quota/{name}", delete_quota),
]
