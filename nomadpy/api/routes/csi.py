"""The CSI routes. CSI is not supported, so lists are empty and writes are rejected with an alternative."""

from __future__ import annotations

from nomadpy.api.context import Api, Route
from nomadpy.api.errors import text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.response import json_response
from nomadpy.api.rpc_handlers import read, write
from nomadpy.rpc.methods import csi


async def list_plugins(api: Api, request: Request) -> Reply:
    """GET /v1/plugins?type=csi: storage plugins; there are none."""
    kind = request.query.get("type")
    if kind is None:
        return await json_response(request, [])
    if kind != "csi":
        return text_response(404, "")
    return await read(api, request, csi.LIST_PLUGINS)


async def read_plugin(api: Api, request: Request) -> Reply:
    """GET /v1/plugin/csi/:id: one storage plugin."""
    return await read(api, request, csi.GET_PLUGIN, request.match_info["id"])


async def list_external(api: Api, request: Request) -> Reply:
    """GET /v1/volumes/external: volumes that a storage plugin knows; there are none."""
    return await read(api, request, csi.LIST_EXTERNAL)


async def list_snapshots(api: Api, request: Request) -> Reply:
    """GET /v1/volumes/snapshot: snapshots of CSI volumes; there are none."""
    return await read(api, request, csi.LIST_SNAPSHOTS)


async def read_volume(api: Api, request: Request) -> Reply:
    """GET /v1/volume/csi/:id: one CSI volume."""
    return await read(api, request, csi.GET, request.match_info["id"])


async def write_volume(api: Api, request: Request) -> Reply:
    """Make, register or delete CSI volumes and their snapshots: refused."""
    return await write(api, request, csi.REGISTER, request.match_info.get("id", ""))


async def detach_volume(api: Api, request: Request) -> Reply:
    """DELETE /v1/volume/csi/:id/detach: take a CSI volume from a node: refused."""
    return await write(api, request, csi.UNPUBLISH, request.match_info["id"])


ROUTES = [
    Route("GET", "/v1/plugins", list_plugins),
    Route("GET", "/v1/plugin/csi/{id}", read_plugin),
    Route("PUT POST", "/v1/volumes", write_volume),
    Route("GET", "/v1/volumes/external", list_external),
    Route("GET", "/v1/volumes/snapshot", list_snapshots),
    Route("PUT POST DELETE", "/v1/volumes/snapshot", write_volume),
    Route("GET", "/v1/volume/csi/{id}", read_volume),
    Route("PUT DELETE", "/v1/volume/csi/{id}", write_volume),
    Route("PUT", "/v1/volume/csi/{id}/create", write_volume),
    Route("DELETE", "/v1/volume/csi/{id}/delete", write_volume),
    Route("DELETE", "/v1/volume/csi/{id}/detach", detach_volume),
]
