"""/v1/cluster/: certificate revocation and CA rotation."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import reader, write
from nomadpy.models.cluster import trust as models
from nomadpy.rpc.methods import trust


async def revoke(api: Api, request: Request) -> Reply:
    """PUT /v1/cluster/revoke."""
    body = await body_of(api, request, models.RevocationRequest)
    call = models.RevocationWrite(request=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(trust.REVOKE, call))


async def rotate(api: Api, request: Request) -> Reply:
    """PUT /v1/cluster/ca-rotation: start a rotation, unless one is in progress."""
    return await write(api, request, trust.ROTATE, switches=("force",))


ROUTES = [
    Route("GET", "/v1/cluster/revocations", reader(trust.LIST_REVOCATIONS)),
    Route("PUT POST", "/v1/cluster/revoke", revoke),
    Route("GET", "/v1/cluster/ca-rotation", reader(trust.ROTATION)),
    Route("PUT POST", "/v1/cluster/ca-rotation", rotate),
]
