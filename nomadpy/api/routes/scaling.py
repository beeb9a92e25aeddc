"""/v1/scaling: the scaling policies of jobs."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.rpc_handlers import read, reader
from nomadpy.rpc.methods import scaling


async def list_policies(api: Api, request: Request) -> Reply:
    """GET /v1/scaling/policies; parameters: job, type."""
    return await read(api, request, scaling.LIST_POLICIES, words=("job", "type"))


ROUTES = [
    Route("GET", "/v1/scaling/policies", list_policies),
    Route("GET", "/v1/scaling/policy/{id}", reader(scaling.GET_POLICY)),
]
