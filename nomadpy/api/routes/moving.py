"""/v1/client/compose-project and /v1/client/volumes: move data from Docker Compose into volumes, and out of them."""

from aiohttp import web

from nomadpy.api.context import AnyRoute, Api, Route, StreamRoute
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import go_bool, go_int, query_options, token_of
from nomadpy.api.response import body_response, stream_response
from nomadpy.api.routes.client import node_id_of
from nomadpy.models.nodes.volume_contents import DigestRequest
from nomadpy.models.nodes.volume_transfer import (
    ComposeCopyRequest,
    ComposeProjectRequest,
    VolumeExportRequest,
)
from nomadpy.rpc.methods import moving

_EVENTS = "application/octet-stream"


async def compose_project(api: Api, request: Request) -> Reply:
    """GET /v1/client/compose-project?node_id=&project=&change_times=."""
    call = ComposeProjectRequest(
        node_id=node_id_of(api, request),
        project=request.query.get("project", ""),
        change_times=go_bool(request.query.get("change_times", ""), "change_times"),
        token=token_of(request),
    )
    response = await api.caller.call(moving.COMPOSE_PROJECT, call)
    return await body_response(request, response.body, {})


async def copy_compose_data(api: Api, request: web.Request) -> web.StreamResponse:
    """POST /v1/client/compose-project/copy?node_id=&project=&source=&volume_id=&file_name=. See TransferEvent."""
    call = ComposeCopyRequest(
        node_id=node_id_of(api, request),
        project=request.query.get("project", ""),
        source=request.query.get("source", ""),
        volume_id=request.query.get("volume_id", ""),
        file_name=request.query.get("file_name", ""),
        token=token_of(request),
    )
    async with api.caller.open(moving.COPY_COMPOSE_DATA, call) as stream:
        return await stream_response(request, stream, content_type=_EVENTS)


async def export_volumes(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/client/volumes/export?node_id=&volume_ids=ID,ID. See TransferEvent."""
    call = VolumeExportRequest(
        node_id=node_id_of(api, request),
        volume_ids=tuple(filter(None, request.query.get("volume_ids", "").split(","))),
        token=token_of(request),
    )
    async with api.caller.open(moving.EXPORT_VOLUMES, call) as stream:
        return await stream_response(request, stream, content_type=_EVENTS)


async def digest_volume(api: Api, request: Request) -> Reply:
    """GET /v1/client/volumes/digest?node_id=&volume_id=&mount_points=PATH:PATH&max_bytes=."""
    limit = request.query.get("max_bytes")
    call = DigestRequest(
        node_id=node_id_of(api, request),
        namespace=query_options(api, request).namespace,
        volume_id=request.query.get("volume_id", ""),
        mount_points=tuple(filter(None, request.query.get("mount_points", "").split(":"))),
        max_bytes=go_int(limit, "max_bytes") if limit else None,
        token=token_of(request),
    )
    method = moving.DIGEST_VOLUME
    response = await api.caller.call(method, call, timeout_s=method.node_wait_s)
    return await body_response(request, response.body, {})


ROUTES: list[AnyRoute] = [
    Route("GET", "/v1/client/volumes/digest", digest_volume),
    Route("GET", "/v1/client/compose-project", compose_project),
    StreamRoute("POST", "/v1/client/compose-project/copy", copy_compose_data),
    StreamRoute("GET", "/v1/client/volumes/export", export_volumes),
]
