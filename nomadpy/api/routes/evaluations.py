"""/v1/evaluations and /v1/evaluation/:id."""

import msgspec

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, query_options, write_options
from nomadpy.api.response import read_response, write_response
from nomadpy.api.rpc_handlers import read, reader
from nomadpy.models import calls
from nomadpy.rpc.methods import evals
from nomadpy.runtime.errors import InvalidRequestError


async def list_evaluations(api: Api, request: Request) -> Reply:
    """GET /v1/evaluations; flags: job, status."""
    query = request.query
    if query.get("filter") and (query.get("job") or query.get("status")):
        raise InvalidRequestError("Filter expression cannot be used with other filter parameters")
    return await read(api, request, evals.LIST, words=("job", "status"))


async def count(api: Api, request: Request) -> Reply:
    """GET /v1/evaluations/count: the total across all pages."""
    options = msgspec.structs.replace(query_options(api, request), per_page=0, next_token="")
    response = await api.caller.call(evals.COUNT, calls.Read(options=options))
    return await read_response(request, response)


async def delete(api: Api, request: Request) -> Reply:
    """DELETE /v1/evaluations: by ids or by a filter, while the broker is paused."""
    body = await body_of(api, request, bodies.EvalDeleteRequest)
    call = calls.EvalDeleteWrite(
        eval_ids=body.eval_ids or [], filter=body.filter, options=write_options(api, request)
    )
    return await write_response(request, await api.caller.call(evals.DELETE, call))


async def explain(api: Api, request: Request) -> Reply:
    """GET /v1/evaluation/:id/explain, which Nomad does not have; flags: nodes."""
    return await read(api, request, evals.EXPLAIN, request.match_info["id"], words=("nodes",))


ROUTES = [
    Route("GET", "/v1/evaluations", list_evaluations),
    Route("DELETE", "/v1/evaluations", delete),
    Route("GET", "/v1/evaluations/count", count),
    Route("GET", "/v1/evaluation/{id}", reader(evals.GET, switches=("related",))),
    Route("GET", "/v1/evaluation/{id}/allocations", reader(evals.ALLOCATIONS)),
    Route("GET", "/v1/evaluation/{id}/explain", explain),
]
