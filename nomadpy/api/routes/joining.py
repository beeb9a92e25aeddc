"""/v1/cluster/: the cluster CA, join tokens and joining hosts."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import read, reader, writer
from nomadpy.models.cluster import joining as models
from nomadpy.rpc.methods import joining


async def read_authority(api: Api, request: Request) -> Reply:
    """GET /v1/cluster/authority, without authentication: a joining host verifies the CA against its token."""
    return await read(api, request, joining.AUTHORITY)


async def set_authority(api: Api, request: Request) -> Reply:
    """PUT /v1/cluster/authority."""
    body = await body_of(api, request, models.AuthorityRequest)
    call = models.AuthorityWrite(authority=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(joining.SET_AUTHORITY, call))


async def create_token(api: Api, request: Request) -> Reply:
    """PUT /v1/cluster/join-token."""
    body = await body_of(api, request, models.JoinTokenRequest)
    call = models.JoinTokenWrite(request=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(joining.CREATE_TOKEN, call))


async def join(api: Api, request: Request) -> Reply:
    """PUT /v1/cluster/join: the join token in the body is all that the caller needs."""
    body = await body_of(api, request, models.JoinRequest)
    address = getattr(request, "remote", None) or ""
    call = models.Join(request=body, options=write_options(api, request), address=address)
    return await write_response(request, await api.caller.call(joining.JOIN, call))


ROUTES = [
    Route("GET", "/v1/cluster/authority", read_authority),
    Route("PUT POST", "/v1/cluster/authority", set_authority),
    Route("GET", "/v1/cluster/join-tokens", reader(joining.LIST_TOKENS)),
    Route("GET", "/v1/cluster/join-history", reader(joining.JOIN_HISTORY)),
    Route("PUT POST", "/v1/cluster/join-token", create_token),
    Route("DELETE", "/v1/cluster/join-token/{id}", writer(joining.DELETE_TOKEN)),
    Route("PUT POST", "/v1/cluster/join", join),
]
