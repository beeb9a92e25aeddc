"""Routes for node identities and introduction tokens."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, query_options, token_of, write_options
from nomadpy.api.response import read_response, write_response
from nomadpy.api.routes.client import node_id_of
from nomadpy.models import calls
from nomadpy.rpc.methods import acl, client


async def identity(api: Api, request: Request) -> Reply:
    """GET /v1/client/identity?node_id=."""
    call = calls.NodeRead(node_id=node_id_of(api, request), token=token_of(request))
    return await read_response(request, await api.caller.call(client.IDENTITY, call))


async def renew_identity(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/client/identity/renew; the body names the node."""
    query_options(api, request)
    body = await body_of(api, request, bodies.NodeIdentityRenewRequest, optional=True)
    call = calls.NodeRead(node_id=body.node_id or node_id_of(api, request), token=token_of(request))
    return await write_response(request, await api.caller.call(client.RENEW_IDENTITY, call))


async def introduce(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/acl/identity/client-introduction-token."""
    body = await body_of(api, request, bodies.ClientIntroductionRequest, optional=True)
    call = calls.NodeIntroduction(
        node_name=body.node_name,
        node_pool=body.node_pool,
        ttl=body.ttl,
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(acl.INTRODUCE, call))


ROUTES = [
    Route("GET", "/v1/client/identity", identity),
    Route("PUT POST", "/v1/client/identity/renew", renew_identity),
    Route("PUT POST", "/v1/acl/identity/client-introduction-token", introduce),
]
