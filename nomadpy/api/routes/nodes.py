"""/v1/nodes, /v1/node/:id and /v1/node/pool(s)."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import read, reader, upserter, writer
from nomadpy.models import calls
from nomadpy.models.nodes.node import NodePool
from nomadpy.rpc.methods import node_pools, nodes
from nomadpy.runtime.errors import InvalidRequestError


async def drain(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/node/:id/drain."""
    body = await body_of(api, request, bodies.NodeUpdateDrainRequest)
    call = calls.NodeDrainWrite(
        node_id=request.match_info["id"],
        options=write_options(api, request),
        spec=body.drain_spec,
        mark_eligible=body.mark_eligible,
        meta=body.meta,
    )
    return await write_response(request, await api.caller.call(nodes.DRAIN, call))


async def eligibility(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/node/:id/eligibility."""
    body = await body_of(api, request, bodies.NodeUpdateEligibilityRequest)
    call = calls.NodeEligibilityWrite(
        node_id=request.match_info["id"],
        eligibility=body.eligibility,
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(nodes.ELIGIBILITY, call))


async def pool_nodes(api: Api, request: Request) -> Reply:
    """GET /v1/node/pool/:name/nodes; flags: resources, os."""
    _no_prefix(request)
    name = request.match_info["name"]
    return await read(api, request, node_pools.NODES, name, switches=("resources", "os"))


async def pool_jobs(api: Api, request: Request) -> Reply:
    """GET /v1/node/pool/:name/jobs; flags: meta."""
    _no_prefix(request)
    return await read(api, request, node_pools.JOBS, request.match_info["name"], switches=("meta",))


def _no_prefix(request: Request) -> None:
    if request.query.get("prefix"):
        raise InvalidRequestError("prefix argument not allowed")


_upsert_pool = upserter(
    node_pools.UPSERT,
    NodePool,
    lambda body, options: calls.NodePoolWrite(pool=body, options=options),
    key="name",
    mismatch="Node pool name does not match request path",
    conditional=True,
)

ROUTES = [
    Route("GET", "/v1/nodes", reader(nodes.LIST, switches=("resources", "os"))),
    Route("GET", "/v1/node/pools", reader(node_pools.LIST)),
    Route("PUT POST", "/v1/node/pools", _upsert_pool),
    Route("GET", "/v1/node/pool/{name}", reader(node_pools.GET)),
    Route("PUT POST", "/v1/node/pool/{name}", _upsert_pool),
    Route("DELETE", "/v1/node/pool/{name}", writer(node_pools.DELETE, conditional=True)),
    Route("GET", "/v1/node/pool/{name}/nodes", pool_nodes),
    Route("GET", "/v1/node/pool/{name}/jobs", pool_jobs),
    Route("GET", "/v1/node/pool/{name}/scaling", reader(node_pools.SCALING)),
    Route("GET", "/v1/node/{id}", reader(nodes.GET)),
    Route("GET", "/v1/node/{id}/allocations", reader(nodes.ALLOCATIONS)),
    Route("GET", "/v1/node/{id}/drain", reader(nodes.DRAIN_PROGRESS)),
    Route("PUT POST", "/v1/node/{id}/drain", drain),
    Route("PUT POST", "/v1/node/{id}/eligibility", eligibility),
    Route("PUT POST", "/v1/node/{id}/evaluate", writer(nodes.EVALUATE)),
    Route("PUT POST", "/v1/node/{id}/lost", writer(nodes.DECLARE_LOST)),
    Route("PUT POST", "/v1/node/{id}/purge", writer(nodes.PURGE)),
]
