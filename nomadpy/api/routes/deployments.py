"""/v1/deployments and /v1/deployment/:id."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import reader
from nomadpy.models import calls
from nomadpy.rpc.methods import deployments
from nomadpy.runtime.errors import InvalidRequestError


async def fail(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/deployment/fail/:id; the body is optional."""
    name = request.match_info["id"]
    body = await body_of(api, request, bodies.DeploymentFailRequest, optional=True)
    if body.deployment_id:
        _require_same_id(body.deployment_id, name)
    call = calls.Write(id=name, options=write_options(api, request))
    return await write_response(request, await api.caller.call(deployments.FAIL, call))


async def pause(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/deployment/pause/:id; flags: pause."""
    name = request.match_info["id"]
    body = await body_of(api, request, bodies.DeploymentPauseRequest)
    _require_same_id(body.deployment_id, name)
    call = calls.Write(
        id=name,
        options=write_options(api, request),
        flags={"pause": "true" if body.pause else "false"},
    )
    return await write_response(request, await api.caller.call(deployments.PAUSE, call))


async def promote(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/deployment/promote/:id; all groups with canaries, or those named."""
    name = request.match_info["id"]
    body = await body_of(api, request, bodies.DeploymentPromoteRequest)
    _require_same_id(body.deployment_id, name)
    if body.all == bool(body.groups):
        raise InvalidRequestError("must promote either all or some groups")
    call = calls.DeploymentPromoteWrite(
        deployment_id=name,
        groups=None if body.all else body.groups,
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(deployments.PROMOTE, call))


async def set_allocation_health(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/deployment/allocation-health/:id."""
    name = request.match_info["id"]
    body = await body_of(api, request, bodies.DeploymentAllocHealthRequest)
    _require_same_id(body.deployment_id, name)
    call = calls.DeploymentHealthWrite(
        deployment_id=name,
        healthy=body.healthy_allocation_ids or [],
        unhealthy=body.unhealthy_allocation_ids or [],
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(deployments.SET_ALLOC_HEALTH, call))


async def unblock(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/deployment/unblock/:id."""
    name = request.match_info["id"]
    body = await body_of(api, request, bodies.DeploymentUnblockRequest)
    _require_same_id(body.deployment_id, name)
    call = calls.Write(id=name, options=write_options(api, request))
    return await write_response(request, await api.caller.call(deployments.UNBLOCK, call))


def _require_same_id(in_body: str, in_path: str) -> None:
    if not in_body:
        raise InvalidRequestError("DeploymentID must be specified")
    if in_body != in_path:
        raise InvalidRequestError("Deployment ID does not match")


ROUTES = [
    Route("GET", "/v1/deployments", reader(deployments.LIST)),
    Route("GET", "/v1/deployment/{id}", reader(deployments.GET)),
    Route("GET", "/v1/deployment/allocations/{id}", reader(deployments.ALLOCATIONS)),
    Route("PUT POST", "/v1/deployment/fail/{id}", fail),
    Route("PUT POST", "/v1/deployment/pause/{id}", pause),
    Route("PUT POST", "/v1/deployment/promote/{id}", promote),
    Route("PUT POST", "/v1/deployment/allocation-health/{id}", set_allocation_health),
    Route("PUT POST", "/v1/deployment/unblock/{id}", unblock),
]
