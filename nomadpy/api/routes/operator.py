"""/v1/operator/*: raft, autopilot, scheduler configuration, keyring, license."""

import msgspec
from aiohttp import web

from nomadpy.api.context import Api, Route, StreamRoute
from nomadpy.api.errors import text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import (
    as_struct,
    body_of,
    cas_of,
    flags,
    go_bool,
    query_options,
    raw_body,
    write_options,
)
from nomadpy.api.response import body_response, write_response
from nomadpy.api.rpc_handlers import read, reader, upserter
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models import calls
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.cluster.snapshot_keys import SnapshotKeyList, SnapshotKeysWrite
from nomadpy.rpc.methods import keyring, operator
from nomadpy.runtime.errors import InvalidRequestError


async def raft_remove_peer(api: Api, request: Request) -> Reply:
    """DELETE /v1/operator/raft/peer?id= or ?address=."""
    target = _one_server(request)
    call = calls.Write(id=target.pop("id", ""), options=write_options(api, request), flags=target)
    return await write_response(request, await api.caller.call(operator.REMOVE_PEER, call))


async def raft_transfer_leadership(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/operator/raft/transfer-leadership?id= or ?address=."""
    target = _one_server(request)
    call = calls.Write(id=target.pop("id", ""), options=write_options(api, request), flags=target)
    return await write_response(request, await api.caller.call(operator.TRANSFER_LEADERSHIP, call))


def _one_server(request: Request) -> dict[str, str]:
    """The one `id` or `address` of the query."""
    ids, addresses = request.query.getall("id", []), request.query.getall("address", [])
    if len(ids) + len(addresses) == 0:
        raise InvalidRequestError("Must specify the peer's ID or its address")
    if len(ids) + len(addresses) > 1:
        raise InvalidRequestError("Specify either the peer's ID or its address, not both")
    if not (ids or addresses)[0]:
        raise InvalidRequestError("The peer's ID or address must not be empty")
    return {"id": ids[0]} if ids else {"address": addresses[0]}


async def snapshot_save(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/operator/snapshot: the archive, with its digest and index in the head."""
    own_flags = flags(request, words=("recipient",))
    if api.other_region or not api.config.plain_snapshots:
        own_flags["needs_key"] = "true"
    call = calls.Read(options=query_options(api, request), flags=own_flags)
    async with api.caller.open(operator.SNAPSHOT_SAVE, call) as stream:
        head = msgspec.json.decode(await stream.receive() or b"", type=_SnapshotHead)
        response = web.StreamResponse(
            headers={
                "Content-Type": "application/octet-stream"
                if head.encrypted
                else "application/x-gzip",
                "Content-Disposition": "attachment",
                "Content-Length": str(head.size),
                "Digest": head.digest,
                "X-Nomad-Index": str(head.index),
                "X-Nomad-KnownLeader": "true",
                "X-Nomad-LastContact": "0",
                "Vary": "Accept-Encoding",
            }
        )
        await response.prepare(request)
        while (chunk := await stream.receive()) is not None:
            await response.write(chunk)
        await response.write_eof()
    return response


async def snapshot_restore(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/operator/snapshot: replace the cluster's state; answered when every part of it is committed."""
    call = calls.Write(options=write_options(api, request))
    async with api.caller.open(operator.SNAPSHOT_RESTORE, call) as stream:
        async for chunk in request.content.iter_chunked(_SENT):
            await stream.send(chunk)
        await stream.finish()
        warnings = []
        while (message := await stream.receive()) is not None:
            warnings.append(message.decode())
    body = msgspec.json.encode({"Warnings": "\n".join(warnings)}) if warnings else b""
    return await body_response(request, body, {})


async def set_autopilot_configuration(api: Api, request: Request) -> Reply:
    """PUT /v1/operator/autopilot/configuration; durations are Go duration strings (nanoseconds are taken too)."""
    raw = await raw_body(api, request, AutopilotConfiguration)
    for name in ("LastContactThreshold", "ServerStabilizationTime"):
        value = raw.get(name)
        if isinstance(value, str) and value and duration_or_none(value) is None:
            raise InvalidRequestError(
                f'Error parsing autopilot config: {name}: time: invalid duration "{value}"'
            )
    call = calls.AutopilotConfigWrite(
        config=as_struct(raw, AutopilotConfiguration),
        options=write_options(api, request),
        cas=cas_of(request),
    )
    response = await api.caller.call(operator.SET_AUTOPILOT_CONFIGURATION, call)
    return await write_response(request, response)


async def autopilot_health(api: Api, request: Request) -> Reply:
    """GET /v1/operator/autopilot/health: 429 with the same body when the cluster is not healthy."""
    call = calls.Read(options=query_options(api, request))
    response = await api.caller.call(operator.AUTOPILOT_HEALTH, call)
    healthy = msgspec.json.decode(response.body, type=_Health).healthy
    return await body_response(request, response.body, {}, status=200 if healthy else 429)


async def loops(api: Api, request: Request) -> Reply:
    """GET /v1/operator/loops: the latest activity of the leader's loops."""
    return await read(api, request, operator.LOOPS)


async def capacity(api: Api, request: Request) -> Reply:
    """GET /v1/operator/capacity: total and allocated resources."""
    return await read(api, request, operator.CAPACITY)


async def finalize(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/cluster/finalize."""
    call = calls.Write(options=write_options(api, request))
    return await write_response(request, await api.caller.call(operator.FINALIZE, call))


async def set_scheduler_configuration(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/operator/scheduler/configuration."""
    config = await body_of(api, request, SchedulerConfiguration)
    call = calls.SchedulerConfigWrite(
        config=config, options=write_options(api, request), cas=cas_of(request)
    )
    response = await api.caller.call(operator.SET_SCHEDULER_CONFIGURATION, call)
    return await write_response(request, response)


async def keyring_rotate(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/operator/keyring/rotate; flags: full, algo, publish_time."""
    rotate_flags = flags(request, switches=("full",), words=("algo", "publish_time"))
    if request.query.get("full") == "":
        # Nomad needs no value for it.
        rotate_flags["full"] = "true"
    call = calls.Write(options=write_options(api, request), flags=rotate_flags)
    return await write_response(request, await api.caller.call(keyring.ROTATE, call))


async def keyring_delete(api: Api, request: Request) -> Reply:
    """DELETE /v1/operator/keyring/key/:id; force also removes a key that variables are encrypted with."""
    text = request.query.get("force", "")
    try:
        force = go_bool(text, "force")
    except InvalidRequestError as cause:
        raise InvalidRequestError("invalid force parameter", status=422) from cause
    call = calls.Write(
        id=request.match_info["id"],
        options=write_options(api, request),
        flags={"force": "true" if force else "false"},
    )
    return await write_response(request, await api.caller.call(keyring.DELETE, call))


async def license_get(_api: Api, _request: Request) -> Reply:
    """GET /v1/operator/license: there is none."""
    return Reply(204, {"Vary": "Accept-Encoding"})


async def enterprise_only(_api: Api, _request: Request) -> Reply:
    """Reject a Nomad Enterprise route."""
    return text_response(501, "Nomad Enterprise only endpoint")


_SENT = 256 << 10


class _SnapshotHead(msgspec.Struct, rename="pascal"):
    index: int
    size: int
    digest: str
    encrypted: bool = False


class _Health(msgspec.Struct):
    healthy: bool = msgspec.field(default=False, name="Healthy")


_add_snapshot_keys = upserter(
    operator.ADD_SNAPSHOT_KEYS,
    SnapshotKeyList,
    lambda body, options: SnapshotKeysWrite(added=body, options=options),
    key="",
    mismatch="",
)

ROUTES = [
    Route("GET", "/v1/operator/raft/configuration", reader(operator.RAFT_CONFIGURATION)),
    Route("DELETE", "/v1/operator/raft/peer", raft_remove_peer),
    Route("PUT POST", "/v1/operator/raft/transfer-leadership", raft_transfer_leadership),
    StreamRoute("GET", "/v1/operator/snapshot", snapshot_save),
    Route("PUT POST", "/v1/operator/snapshot", snapshot_restore),
    Route("GET", "/v1/operator/snapshot/keys", reader(operator.SNAPSHOT_KEYS)),
    Route("PUT POST", "/v1/operator/snapshot/keys", _add_snapshot_keys),
    Route("GET", "/v1/operator/autopilot/configuration", reader(operator.AUTOPILOT_CONFIGURATION)),
    Route("PUT", "/v1/operator/autopilot/configuration", set_autopilot_configuration),
    Route("GET", "/v1/operator/autopilot/health", autopilot_health),
    Route("GET", "/v1/operator/loops", loops),
    Route("GET", "/v1/operator/capacity", capacity),
    Route("GET", "/v1/cluster/status", reader(operator.CLUSTER_STATUS)),
    Route("PUT POST", "/v1/cluster/finalize", finalize),
    Route("GET", "/v1/operator/scheduler/configuration", reader(operator.SCHEDULER_CONFIGURATION)),
    Route("PUT POST", "/v1/operator/scheduler/configuration", set_scheduler_configuration),
    Route("GET", "/v1/operator/keyring/keys", reader(keyring.LIST)),
    Route("PUT POST", "/v1/operator/keyring/rotate", keyring_rotate),
    Route("DELETE", "/v1/operator/keyring/key/{id}", keyring_delete),
    Route(
        "GET",
        "/v1/operator/upgrade-check/vault-workload-identity",
        reader(operator.VAULT_IDENTITIES),
    ),
    Route("GET", "/v1/operator/license", license_get),
    Route("PUT POST", "/v1/operator/license", enterprise_only),
    Route("POST", "/v1/operator/utilization", enterprise_only),
]
