"""/v1/catalog/* and /v1/health/*, whose bodies the servers produce."""

from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.messages import Reply
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import catalog
from nomadpy.runtime.errors import InvalidRequestError

Handler = Callable[[Call], Awaitable[Reply]]

_FLAGS = ("dc", "tag", "passing", "node-meta")
# `near` sorts by round-trip time, which Consul also skips for nodes without coordinates.
_LISTS = ("filter", "node-meta", "near")
_INSTANCES = (*_LISTS, "tag", "merge-central-config")
_BOOLEANS = frozenset(("", *"1 t T true TRUE True 0 f F false FALSE False".split()))
_NO_SERVICE, _NO_NODE = "Missing service name", "Missing node name"


def reader(method: Method[calls.Read, Answer], missing: str = "") -> Handler:
    """Return a handler for a catalog read. `missing` is the error if the path names nothing."""

    async def handle(call: Call) -> Reply:
        query = call.request.query
        flags = {name: "\n".join(query.getall(name)) for name in _FLAGS if name in query}
        if "passing" in flags:
            if query["passing"] not in _BOOLEANS:
                raise InvalidRequestError("Invalid value for ?passing")
            flags["passing"] = "false" if query["passing"][:1] in ("0", "f", "F") else "true"
        return await call.reply(await call.read(method, call.name(missing), flags))

    return handle


async def write(
    call: Call,
    method: Method[calls.CatalogWrite, Answer],
    name: str = "",
    flags: dict[str, str] | None = None,
    body: bytes = b"",
) -> Reply:
    """Send a catalog write on behalf of this agent."""
    request = calls.CatalogWrite(
        node=call.api.settings.node_name,
        id=name,
        body=body,
        flags=flags or {},
        options=call.write_options(),
    )
    return await call.reply(await call.api.caller.call(method, request))


def writer(
    method: Method[calls.CatalogWrite, Answer], missing: str = "", *flag_names: str
) -> Handler:
    """Return a handler that passes on the body, the name in the path and the query parameters `flag_names`."""

    async def handle(call: Call) -> Reply:
        query = call.request.query
        flags = {name: query[name] for name in flag_names if name in query}
        return await write(call, method, call.name(missing), flags, await call.body())

    return handle


def _get(
    path: str, method: Method[calls.Read, Answer], parameters: tuple[str, ...], missing: str = ""
) -> ConsulRoute:
    return ConsulRoute("GET", path, reader(method, missing), "catalog:read", ("dc", *parameters))


async def datacenters(call: Call) -> Reply:
    """GET /v1/catalog/datacenters, which has no index."""
    return await call.reply(msgspec.Raw((await call.read(catalog.DATACENTERS)).body))


ROUTES = (
    ConsulRoute("GET", "/v1/catalog/datacenters", datacenters, "catalog:read"),
    _get("/v1/catalog/nodes", catalog.NODES, _LISTS),
    _get("/v1/catalog/services", catalog.SERVICES, _LISTS),
    _get("/v1/catalog/service/{name:.*}", catalog.SERVICE, _INSTANCES, _NO_SERVICE),
    _get("/v1/catalog/node/{name:.*}", catalog.NODE, ("filter",), _NO_NODE),
    _get("/v1/catalog/node-services/{name:.*}", catalog.NODE_SERVICES, ("filter",), _NO_NODE),
    ConsulRoute("PUT", "/v1/catalog/register", writer(catalog.REGISTER), "catalog:write"),
    ConsulRoute("PUT", "/v1/catalog/deregister", writer(catalog.DEREGISTER), "catalog:write"),
    _get(
        "/v1/health/service/{name:.*}",
        catalog.HEALTH_SERVICE,
        (*_INSTANCES, "passing"),
        _NO_SERVICE,
    ),
    _get("/v1/catalog/connect/{name:.*}", catalog.CONNECT, _INSTANCES, _NO_SERVICE),
    _get("/v1/health/connect/{name:.*}", catalog.CONNECT, (*_INSTANCES, "passing"), _NO_SERVICE),
    _get("/v1/health/checks/{name:.*}", catalog.HEALTH_CHECKS, _LISTS, _NO_SERVICE),
    _get("/v1/health/node/{name:.*}", catalog.HEALTH_NODE, ("filter",), _NO_NODE),
    _get("/v1/health/state/{state:.*}", catalog.HEALTH_STATE, _LISTS, "Missing check state"),
)
