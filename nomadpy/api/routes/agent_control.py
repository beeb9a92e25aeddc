"""/v1/agent/schedulers, /v1/agent/keyring/* and /v1/agent/reload: runtime changes to one agent."""

import msgspec

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import as_struct, raw_body, require
from nomadpy.api.response import json_response
from nomadpy.models import calls
from nomadpy.models.cluster.agent import SchedulerWorkerConfig
from nomadpy.rpc.methods import status
from nomadpy.runtime.errors import (
    DefiniteError,
    InvalidRequestError,
    NotFoundError,
    UnsupportedError,
)

_KEY_OPERATIONS = ("list", "install", "use", "remove")


async def schedulers(api: Api, request: Request) -> Reply:
    """GET /v1/agent/schedulers: the workers that schedule on this server."""
    await require(api, request, "agent:read")
    _needs_server(api)
    return await json_response(request, api.local.schedulers())


async def scheduler_config(api: Api, request: Request) -> Reply:
    """GET /v1/agent/schedulers/config."""
    await require(api, request, "agent:read")
    _needs_server(api)
    return await json_response(request, api.local.scheduler_config())


async def set_scheduler_config(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/schedulers/config: returns the effective values, which can be lower than requested."""
    await require(api, request, "agent:write")
    _needs_server(api)
    try:
        requested = as_struct(
            await raw_body(api, request, SchedulerWorkerConfig), SchedulerWorkerConfig
        )
    except InvalidRequestError as cause:
        raise InvalidRequestError(f"Invalid request: {cause.message}") from cause
    return await json_response(request, api.local.set_scheduler_config(requested))


async def gossip_keyring(api: Api, request: Request) -> Reply:
    """/v1/agent/keyring/list, install, use and remove: rejected, as in Nomad without gossip encryption."""
    await require(api, request, "agent:write")
    if not api.local.is_server:
        raise UnsupportedError("Invalid method")
    if request.match_info["operation"] not in _KEY_OPERATIONS:
        raise NotFoundError("resource not found")
    servers = await api.caller.call(status.PEERS, calls.Read())
    count = len(msgspec.json.decode(servers.body, type=list[str]))
    raise DefiniteError(
        f"{count}/{count} nodes reported failure: there is no gossip keyring, because agents use mutual TLS "
        "instead of gossip"
    )


async def reload(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/reload: the same as a SIGHUP."""
    await require(api, request, "agent:write")
    return await json_response(request, {"message": api.local.reload()})


def _needs_server(api: Api) -> None:
    if not api.local.is_server:
        raise InvalidRequestError("Server only endpoint")


ROUTES = [
    Route("GET", "/v1/agent/schedulers", schedulers),
    Route("GET", "/v1/agent/schedulers/config", scheduler_config),
    Route("PUT POST", "/v1/agent/schedulers/config", set_scheduler_config),
    Route("*", "/v1/agent/keyring/{operation}", gossip_keyring),
    Route("PUT POST", "/v1/agent/reload", reload),
]
