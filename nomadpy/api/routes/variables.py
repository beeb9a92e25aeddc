"""/v1/vars and /v1/var/:path: variables, check-and-set, locks."""

from nomadpy.api.bodies import VariableRequest
from nomadpy.api.context import Api, Route
from nomadpy.api.errors import TEXT
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, go_uint, write_options
from nomadpy.api.response import JSON, body_response
from nomadpy.api.rpc_handlers import read
from nomadpy.models import calls
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import InvalidRequestError

LOCK_OPERATIONS = ("lock-acquire", "lock-release", "lock-renew")


async def list_variables(api: Api, request: Request) -> Reply:
    """GET /v1/vars: metadata only. `prefix` filters by path, and namespace=* selects all namespaces."""
    return await read(api, request, variables.LIST)


async def read_variable(api: Api, request: Request) -> Reply:
    """GET /v1/var/:path."""
    return await read(api, request, variables.GET, _path(request))


async def write_variable(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/var/:path, with cas, or one of lock-acquire, lock-renew, lock-release."""
    path = _path(request)
    query = request.query
    operations = [name for name in LOCK_OPERATIONS if name in query]
    if len(operations) > 1:
        raise InvalidRequestError("multiple lock operations")
    cas = _cas(query.get("cas", ""))
    if operations and cas is not None:
        raise InvalidRequestError("CAS can't be used with lock operations")
    body = await body_of(api, request, VariableRequest)
    if not operations and not body.items:
        raise InvalidRequestError("variable missing required Items object")
    lock = body.lock
    call = calls.VariableApply(
        path=path,
        op=operations[0] if operations else "set",
        options=write_options(api, request, body_namespace=body.namespace),
        cas=cas,
        items=body.items,
        lock_id=lock.id if lock is not None else "",
        ttl=lock.ttl if lock is not None else None,
        delay=lock.lock_delay if lock is not None else None,
    )
    return await _respond(api, request, call)


async def delete_variable(api: Api, request: Request) -> Reply:
    """DELETE /v1/var/:path, with cas."""
    call = calls.VariableApply(
        path=_path(request),
        op="delete",
        options=write_options(api, request),
        cas=_cas(request.query.get("cas", "")),
    )
    return await _respond(api, request, call)


async def other_method(_api: Api, _request: Request) -> Reply:
    """Any other method of /v1/var/:path."""
    raise InvalidRequestError("Invalid method")


async def _respond(api: Api, request: Request, call: calls.VariableApply) -> Reply:
    reply: calls.VariableReply = await api.caller.call(variables.APPLY, call)
    headers = {"X-Nomad-Index": str(reply.index)} if reply.index >= 0 else {}
    if reply.conflict:
        return await _conflict(request, reply.body, headers)
    status = 200 if reply.body else 204
    return await body_response(request, reply.body, headers, status=status, content_type=JSON)


async def _conflict(request: Request, body: bytes, headers: dict[str, str]) -> Reply:
    """Match Nomad, which sends 409 before it sets the type: the JSON is labeled as text, or unlabeled if compressed."""
    response = await body_response(request, body, headers, status=409, content_type=TEXT)
    if "Content-Encoding" in response.headers:
        del response.headers["Content-Type"]
    return response


def _path(request: Request) -> str:
    path = request.match_info["path"]
    if not path:
        raise InvalidRequestError("missing variable path")
    return path


def _cas(text: str) -> int | None:
    if not text:
        return None
    cas = go_uint(text)
    if cas is None:
        raise InvalidRequestError(
            f'can not parse cas: strconv.ParseUint: parsing "{text}": invalid syntax'
        )
    return cas


ROUTES = [
    Route("GET", "/v1/vars", list_variables),
    Route("GET", "/v1/var/{path:.*}", read_variable),
    Route("PUT POST", "/v1/var/{path:.*}", write_variable, fast_writes=True),
    Route("DELETE", "/v1/var/{path:.*}", delete_variable),
    Route("*", "/v1/var/{path:.*}", other_method),
]
