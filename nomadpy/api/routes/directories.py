"""/v1/cluster/plan and /v1/cluster/directory/:name."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, query_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import upserter
from nomadpy.models.cluster.directory import (
    ClusterPlanCall,
    ClusterPlanRequest,
    DirectoryRecord,
    DirectoryWrite,
)
from nomadpy.rpc.methods import directories


async def plan(api: Api, request: Request) -> Reply:
    """PUT /v1/cluster/plan, which changes nothing."""
    body = await body_of(api, request, ClusterPlanRequest)
    call = ClusterPlanCall(request=body, options=query_options(api, request))
    return await write_response(request, await api.caller.call(directories.PLAN, call))


_record = upserter(
    directories.RECORD,
    DirectoryRecord,
    lambda body, options: DirectoryWrite(record=body, options=options),
    key="name",
    mismatch="the Name in the request body does not match the name in the path",
    conditional=True,
)

ROUTES = [
    Route("PUT POST", "/v1/cluster/plan", plan),
    Route("PUT POST", "/v1/cluster/directory/{name}", _record),
]
