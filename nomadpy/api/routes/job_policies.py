"""/v1/sentinel/policies and /v1/sentinel/policy/:name."""

from __future__ import annotations

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.reads import read, write
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.models import calls
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.rpc.methods import job_policies
from nomadpy.runtime.errors import InvalidRequestError


async def list_policies(api: Api, request: Request) -> Reply:
    """GET /v1/sentinel/policies."""
    return await read(api, request, job_policies.LIST)


async def read_policy(api: Api, request: Request) -> Reply:
    """GET /v1/sentinel/policy/:name."""
    return await read(api, request, job_policies.GET, request.match_info["name"])


async def write_policy(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/sentinel/policy/:name."""
    policy = await body_of(api, request, SentinelPolicy)
    if policy.name != request.match_info["name"]:
        raise InvalidRequestError(
            "the Name in the request body does not match the name in the path"
        )
    call = calls.JobPolicyWrite(policy=policy, options=write_options(api, request))
    return await write_response(request, await api.caller.call(job_policies.UPSERT, call))


async def delete_policy(api: Api, request: Request) -> Reply:
    """DELETE /v1/sentinel/policy/:name."""
    return await write(api, request, job_policies.DELETE, request.match_info["name"])


ROUTES = [
    Route("GET", "/v1/sentinel/policies", list_policies),
    Route("GET", "/v1/sentinel/policy/{name}", read_policy),
    Route("PUT POST", "/v1/sentinel/policy/{name}", write_policy),
    Route("DELETE", "/v1/sentinel/policy/{name}", delete_policy),
]
