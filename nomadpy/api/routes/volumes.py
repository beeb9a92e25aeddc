"""/v1/volumes and /v1/volume/host: dynamic host volumes and sticky volume claims."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Handler, Route
from nomadpy.api.errors import text_response
from nomadpy.api.extensions import body_and_omissions
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, flags, write_options
from nomadpy.api.response import json_response, write_response
from nomadpy.api.rpc_handlers import read, reader, write
from nomadpy.models import calls
from nomadpy.models.calls.volume_replicas import ReplicationWrite
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.volume_replica import ReplicationPolicy
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import csi, host_volumes
from nomadpy.runtime.errors import InvalidRequestError

_QUERY_PARAMETERS = ("backup", "node_id", "replica")
NODE_WAIT_S = 90.0
"""The plugin's one-minute timeout, plus RPC forwarding."""


async def list_volumes(api: Api, request: Request) -> Reply:
    """GET /v1/volumes?type=host or csi; flags: node_id, and node_pool or plugin_id. Without a type, the list is empty."""
    kind = request.query.get("type")
    if kind is None:
        return await json_response(request, [])
    if kind == "csi":
        return await read(api, request, csi.LIST, words=("plugin_id", "node_id"))
    if kind != "host":
        return text_response(404, "")
    return await read(api, request, host_volumes.LIST, words=("node_id", "node_pool"))


async def create_volume(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/volume/host/create."""
    return await _write_volume(api, request, host_volumes.CREATE)


async def register_volume(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/volume/host/register."""
    return await _write_volume(api, request, host_volumes.REGISTER)


async def delete_volume(api: Api, request: Request) -> Reply:
    """DELETE /v1/volume/host/:id and /v1/volume/host/:id/delete; flags: force, set_aside."""
    call = calls.Write(
        id=request.match_info["id"],
        options=write_options(api, request),
        flags=flags(request, switches=("force", "set_aside")),
    )
    response = await api.caller.call(host_volumes.DELETE, call, timeout_s=NODE_WAIT_S)
    return await write_response(request, response)


def _operation(method: Method[calls.Write, Answer], *switches: str) -> Handler:
    async def handle(api: Api, request: Request) -> Reply:
        call = calls.Write(
            id=request.match_info["id"],
            options=write_options(api, request),
            flags=flags(
                request,
                switches=switches,
                words=(*_QUERY_PARAMETERS, "with", "deleted", "copy", "name", "keep"),
            ),
        )
        response = await api.caller.call(method, call, timeout_s=NODE_WAIT_S)
        return await write_response(request, response)

    return handle


async def set_replication(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/volume/host/:id/replication."""
    call = ReplicationWrite(
        id=request.match_info["id"],
        policy=await body_of(api, request, ReplicationPolicy),
        options=write_options(api, request),
    )
    return await write_response(request, await api.caller.call(host_volumes.SET_REPLICATION, call))


async def list_claims(api: Api, request: Request) -> Reply:
    """GET /v1/volumes/claims; flags: job_id, task_group, volume_name."""
    words = ("job_id", "task_group", "volume_name")
    return await read(api, request, host_volumes.LIST_CLAIMS, words=words)


async def delete_claim(api: Api, request: Request) -> Reply:
    """DELETE /v1/volumes/claim/:id."""
    name = request.match_info["id"]
    return await write(api, request, host_volumes.DELETE_CLAIM, name)


async def _write_volume(
    api: Api, request: Request, method: Method[calls.HostVolumeWrite, Answer]
) -> Reply:
    body, keep = await body_and_omissions(
        api, request, bodies.HostVolumeRequest, {"backup": "Volume.Backup"}
    )
    if body.volume is None:
        raise InvalidRequestError("missing volume definition: the body needs a Volume")
    call = calls.HostVolumeWrite(
        volume=body.volume,
        options=write_options(api, request, body_namespace=body.volume.namespace or body.namespace),
        keep=keep,
    )
    response = await api.caller.call(method, call, timeout_s=NODE_WAIT_S)
    return await write_response(request, response)


ROUTES = [
    Route("GET", "/v1/volumes", list_volumes),
    Route("GET", "/v1/volumes/claims", list_claims),
    Route("DELETE", "/v1/volumes/claim/{id}", delete_claim),
    Route("PUT POST", "/v1/volume/host/create", create_volume),
    Route("PUT POST", "/v1/volume/host/register", register_volume),
    Route("GET", "/v1/volume/host/{id}", reader(host_volumes.GET)),
    Route("DELETE", "/v1/volume/host/{id}", delete_volume),
    Route(
        "GET", "/v1/volume/host/{id}/backups", reader(host_volumes.LIST_BACKUPS, words=("name",))
    ),
    Route("DELETE", "/v1/volume/host/{id}/backups", _operation(host_volumes.DELETE_BACKUP)),
    Route("PUT POST", "/v1/volume/host/{id}/backup", _operation(host_volumes.BACK_UP)),
    Route("PUT POST", "/v1/volume/host/{id}/restore", _operation(host_volumes.RESTORE)),
    Route("PUT POST", "/v1/volume/host/{id}/move", _operation(host_volumes.MOVE)),
    Route("GET", "/v1/volume/host/{id}/move", reader(host_volumes.PLAN_MOVE, words=("node_id",))),
    Route(
        "GET",
        "/v1/volume/host/{id}/recover",
        reader(host_volumes.PLAN_RECOVERY, words=_QUERY_PARAMETERS),
    ),
    Route("PUT POST", "/v1/volume/host/{id}/recover", _operation(host_volumes.RECOVER, "force")),
    Route("GET", "/v1/volume/host/{id}/conflicts", reader(host_volumes.LIST_CONFLICTS)),
    Route("PUT POST", "/v1/volume/host/{id}/conflicts", _operation(host_volumes.RESOLVE)),
    Route(
        "GET", "/v1/volume/host/{id}/restore", reader(host_volumes.PLAN_RESTORE, words=("replica",))
    ),
    Route(
        "GET",
        "/v1/volume/host/{id}/replication",
        reader(host_volumes.GET_REPLICATION, switches=("generations",)),
    ),
    Route("PUT POST", "/v1/volume/host/{id}/replication", set_replication),
    Route("GET", "/v1/volumes/copies", reader(host_volumes.LIST_COPIES)),
    Route("DELETE", "/v1/volumes/copy/{id}", _operation(host_volumes.DELETE_COPY)),
    Route("PUT POST", "/v1/volume/host/{id}/cancel", _operation(host_volumes.CANCEL)),
    Route("DELETE", "/v1/volume/host/{id}/delete", delete_volume),
]
