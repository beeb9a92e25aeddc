"""/v1/services and /v1/service/:name: the service catalog."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.rpc_handlers import read, write
from nomadpy.rpc.methods import service_registrations


async def list_services(api: Api, request: Request) -> Reply:
    """GET /v1/services: names and tags of services."""
    return await read(api, request, service_registrations.LIST)


async def read_service(api: Api, request: Request) -> Reply:
    """GET /v1/service/:name: addresses of one service; flags: choose."""
    name = request.match_info["name"]
    return await read(api, request, service_registrations.GET_SERVICE, name, words=("choose",))


async def delete_service(api: Api, request: Request) -> Reply:
    """DELETE /v1/service/:name/:id: remove a registration."""
    return await write(api, request, service_registrations.DELETE, request.match_info["id"])


ROUTES = [
    Route("GET", "/v1/services", list_services),
    Route("GET", "/v1/service/{name}", read_service),
    Route("DELETE", "/v1/service/{name}/{id}", delete_service),
]
