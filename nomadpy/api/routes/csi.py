"""/v1/volume/csi, /v1/volumes and /v1/plugins: CSI volumes, snapshots and plugins."""

from typing import Any

from nomadpy.api.context import Api, Route
from nomadpy.api.errors import text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, flags, query_options, write_options
from nomadpy.api.response import json_response, read_response, write_response
from nomadpy.api.rpc_handlers import read, reader, writer
from nomadpy.models import calls
from nomadpy.models.csi.volume import CSISnapshotsBody, CSIVolumesBody
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import csi
from nomadpy.runtime.errors import InvalidRequestError

SECRETS_HEADER = "X-Nomad-CSI-Secrets"
PLUGIN_WAIT_S = csi.TWO_CALLS_S + 20.0
"""The leader's wait for the plugin, plus RPC forwarding."""


async def list_plugins(api: Api, request: Request) -> Reply:
    """GET /v1/plugins?type=csi."""
    kind = request.query.get("type")
    if kind is None:
        return await json_response(request, [])
    if kind != "csi":
        return text_response(404, "")
    return await read(api, request, csi.LIST_PLUGINS)


async def list_snapshots(api: Api, request: Request) -> Reply:
    """GET /v1/volumes/snapshot; flags: plugin_id."""
    call = calls.CSISecretRead(
        options=query_options(api, request),
        flags=flags(request, words=("plugin_id",)),
        secrets=_secrets(request),
    )
    response = await api.caller.call(csi.LIST_SNAPSHOTS, call, timeout_s=PLUGIN_WAIT_S)
    return await read_response(request, response)


async def create_snapshots(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/volumes/snapshot."""
    body = await body_of(api, request, CSISnapshotsBody, optional=True)
    call = calls.CSISnapshotWrite(payload=body.snapshots or [], options=write_options(api, request))
    return await _slow_write(api, request, csi.CREATE_SNAPSHOT, call)


async def delete_snapshot(api: Api, request: Request) -> Reply:
    """DELETE /v1/volumes/snapshot; flags: plugin_id, snapshot_id."""
    call = calls.CSISecretWrite(
        options=write_options(api, request),
        flags=flags(request, words=("plugin_id", "snapshot_id")),
        secrets=_secrets(request),
    )
    return await _slow_write(api, request, csi.DELETE_SNAPSHOT, call)


async def create_volumes(api: Api, request: Request) -> Reply:
    """PUT /v1/volume/csi/:id/create."""
    return await _slow_write(api, request, csi.CREATE, await _volumes(api, request))


async def register_volumes(api: Api, request: Request) -> Reply:
    """PUT /v1/volume/csi/:id, and PUT or POST /v1/volumes."""
    return await _slow_write(api, request, csi.REGISTER, await _volumes(api, request))


async def delete_volume(api: Api, request: Request) -> Reply:
    """DELETE /v1/volume/csi/:id/delete."""
    call = calls.CSISecretWrite(
        id=request.match_info["id"], options=write_options(api, request), secrets=_secrets(request)
    )
    return await _slow_write(api, request, csi.DELETE, call)


async def detach_volume(api: Api, request: Request) -> Reply:
    """DELETE /v1/volume/csi/:id/detach; flags: node, force."""
    call = calls.Write(
        id=request.match_info["id"],
        options=write_options(api, request),
        flags=flags(request, switches=("force",), words=("node",)),
    )
    return await _slow_write(api, request, csi.UNPUBLISH, call)


async def _volumes(api: Api, request: Request) -> calls.CSIVolumeWrite:
    volumes = (await body_of(api, request, CSIVolumesBody, optional=True)).volumes or []
    namespaces = sorted({volume.namespace for volume in volumes if volume.namespace})
    if len(namespaces) > 1:
        raise InvalidRequestError("all volumes in a request must be in the same namespace")
    options = write_options(api, request, body_namespace=namespaces[0] if namespaces else "")
    return calls.CSIVolumeWrite(payload=volumes, options=options)


async def _slow_write(api: Api, request: Request, method: Method[Any, Answer], call: Any) -> Reply:
    response = await api.caller.call(method, call, timeout_s=PLUGIN_WAIT_S)
    return await write_response(request, response)


def _secrets(request: Request) -> dict[str, str]:
    pairs = [
        pair.partition("=") for pair in request.headers.get(SECRETS_HEADER, "").split(",") if pair
    ]
    if not all(key and equals for key, equals, _ in pairs):
        raise InvalidRequestError(f"{SECRETS_HEADER} must be a comma-separated list of key=value")
    return {key: value for key, _, value in pairs}


ROUTES = [
    Route("GET", "/v1/plugins", list_plugins),
    Route("GET", "/v1/plugin/csi/{id}", reader(csi.GET_PLUGIN)),
    Route("PUT POST", "/v1/volumes", register_volumes),
    Route("GET", "/v1/volumes/external", reader(csi.LIST_EXTERNAL, words=("plugin_id",))),
    Route("GET", "/v1/volumes/snapshot", list_snapshots),
    Route("PUT POST", "/v1/volumes/snapshot", create_snapshots),
    Route("DELETE", "/v1/volumes/snapshot", delete_snapshot),
    Route("GET", "/v1/volume/csi/{id}", reader(csi.GET)),
    Route("PUT", "/v1/volume/csi/{id}", register_volumes),
    Route("DELETE", "/v1/volume/csi/{id}", writer(csi.DEREGISTER, switches=("force",))),
    Route("PUT", "/v1/volume/csi/{id}/create", create_volumes),
    Route("DELETE", "/v1/volume/csi/{id}/delete", delete_volume),
    Route("DELETE", "/v1/volume/csi/{id}/detach", detach_volume),
]
