"""/v1/namespaces, /v1/namespace and /v1/namespace/:name."""

from __future__ import annotations

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.reads import read, write
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.rpc.methods import namespaces
from nomadpy.runtime.errors import InvalidRequestError


async def list_namespaces(api: Api, request: Request) -> Reply:
    """GET /v1/namespaces."""
    return await read(api, request, namespaces.LIST)


async def read_namespace(api: Api, request: Request) -> Reply:
    """GET /v1/namespace/:name."""
    return await read(api, request, namespaces.GET, request.match_info["name"])


async def write_namespace(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/namespace and /v1/namespace/:name."""
    namespace = await body_of(api, request, Namespace)
    if request.match_info.get("name", namespace.name) != namespace.name:
        raise InvalidRequestError("Namespace name does not match request path")
    call = calls.NamespaceWrite(namespace=namespace, options=write_options(api, request))
    return await write_response(request, await api.caller.call(namespaces.UPSERT, call))


async def delete_namespace(api: Api, request: Request) -> Reply:
    """DELETE /v1/namespace/:name."""
    return await write(api, request, namespaces.DELETE, request.match_info["name"])


ROUTES = [
    Route("GET", "/v1/namespaces", list_namespaces),
    Route("PUT POST", "/v1/namespace", write_namespace),
    Route("GET", "/v1/namespace/{name}", read_namespace),
    Route("PUT POST", "/v1/namespace/{name}", write_namespace),
    Route("DELETE", "/v1/namespace/{name}", delete_namespace),
]
