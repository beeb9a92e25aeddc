"""/v1/network/*: the cluster network's settings and subnets."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import reader
from nomadpy.models import calls
from nomadpy.models.network.overlay import ClusterNetwork, SubnetReleaseRequest
from nomadpy.rpc.methods import network_policy, overlay


async def configure(api: Api, request: Request) -> Reply:
    """PUT /v1/network/configuration: replace the settings if ModifyIndex is current."""
    call = calls.ClusterNetworkWrite(
        config=await body_of(api, request, ClusterNetwork), options=write_options(api, request)
    )
    return await write_response(request, await api.caller.call(overlay.CONFIGURE, call))


async def release(api: Api, request: Request) -> Reply:
    """PUT /v1/network/release: allow the subnets of removed nodes to be reassigned."""
    body = await body_of(api, request, SubnetReleaseRequest)
    call = calls.SubnetReleaseWrite(subnets=body.subnets or [], options=write_options(api, request))
    return await write_response(request, await api.caller.call(overlay.RELEASE, call))


ROUTES = [
    Route("GET", "/v1/network/status", reader(overlay.STATUS)),
    Route("GET", "/v1/network/tunnels", reader(overlay.CHECK_TUNNELS)),
    Route("GET", "/v1/network/check", reader(network_policy.CHECK, words=("from", "to"))),
    Route("GET", "/v1/network/exposure", reader(network_policy.EXPOSURE, words=("node",))),
    Route("GET", "/v1/network/configuration", reader(overlay.SETTINGS)),
    Route("PUT POST", "/v1/network/configuration", configure),
    Route("PUT POST", "/v1/network/release", release),
]
