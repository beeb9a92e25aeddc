"""/v1/agent/*: the local agent and its view of the cluster's members."""

import msgspec

from nomadpy.api.context import Api, Route
from nomadpy.api.errors import TEXT, text_response
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, go_bool, require, write_options
from nomadpy.api.response import body_response, json_response, write_response
from nomadpy.api.rpc_handlers import reader
from nomadpy.models.access.acl_requests import AdminTokenRequest, TokenWrite
from nomadpy.models.cluster.operator import AgentHealth, AgentSelf
from nomadpy.rpc.methods import status
from nomadpy.rpc.methods.servers import CREATE_ADMIN_TOKEN
from nomadpy.runtime.errors import InvalidRequestError, UnreachableError, UnsupportedError


async def self_(api: Api, request: Request) -> Reply:
    """GET /v1/agent/self."""
    await require(api, request, "agent:read")
    body = AgentSelf(
        config=api.local.config(), member=api.local.member(), stats=dict(api.local.stats())
    )
    return await json_response(request, body)


async def health(api: Api, request: Request) -> Reply:
    """GET /v1/agent/health?type=server|client: returns 500, with the JSON as text, if a requested role is unhealthy.

    The default is all enabled roles. A requested role that is disabled is unhealthy. With registered=true, a client is
    healthy only while the servers accept its heartbeats.
    """
    kinds = set(request.query.getall("type", []))
    if unknown := kinds - {"server", "client"}:
        raise InvalidRequestError(
            f'unknown type "{sorted(unknown)[0]}"; use type=server or type=client'
        )
    state = await api.local.health()
    if state.client is not None and go_bool(request.query.get("registered", ""), "registered"):
        state = msgspec.structs.replace(state, client=api.local.registration())
    by_role = {
        name: part or AgentHealth(ok=False, message=f"{name} not enabled")
        for name, part in (("client", state.client), ("server", state.server))
        if name in kinds or (not kinds and part is not None)
    }
    body = msgspec.json.encode(by_role)
    if all(part.ok for part in by_role.values()):
        return await body_response(request, body, {})
    return await body_response(request, body, {}, status=500, content_type=TEXT)


async def servers(api: Api, request: Request) -> Reply:
    """GET /v1/agent/servers: the servers that a client knows."""
    await require(api, request, "agent:read")
    _needs_client(api)
    return await json_response(request, api.local.servers())


async def set_servers(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/servers?address=host:port&address=...

    A server that announces its own address sends `proof` instead of a token (pki/address_proof.py).
    """
    if "proof" in request.query:
        api.local.accept_announcement(request.query.get("address", ""), request.query["proof"])
        return text_response(200, "")
    await require(api, request, "agent:write")
    _needs_client(api)
    addresses = request.query.getall("address", [])
    if not any(addresses):
        raise InvalidRequestError("missing server address")
    api.local.set_servers(addresses)
    return text_response(200, "")


async def join(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/join?address=host:port&address=...: 200 with the error when no server answers."""
    await require(api, request, "agent:write")
    _needs_server(api)
    addresses = request.query.getall("address", [])
    if not any(addresses):
        raise InvalidRequestError("missing address to join")
    try:
        joined = await api.local.join(addresses)
    except UnreachableError as error:
        return await json_response(request, {"num_joined": 0, "error": error.message})
    return await json_response(request, {"num_joined": joined, "error": ""})


async def force_leave(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/force-leave?node=NAME&prune."""
    await require(api, request, "agent:write")
    _needs_server(api)
    name = request.query.get("node", "")
    if not name:
        raise InvalidRequestError("missing node to force leave")
    prune = "prune" in request.query and go_bool(request.query["prune"], "prune", empty=True)
    await api.local.force_leave(name, prune=prune)
    return text_response(200, "")


async def admin_token(api: Api, request: Request) -> Reply:
    """PUT /v1/agent/admin-token: create a management token for root on this server (pki/admin_proof.py)."""
    if api.other_region:
        raise InvalidRequestError("a server grants access only to its own region")
    token = await api.local.authorize_admin(await body_of(api, request, AdminTokenRequest))
    call = TokenWrite(wanted=token, options=write_options(api, request))
    return await write_response(request, await api.caller.call(CREATE_ADMIN_TOKEN, call))


def _needs_client(api: Api) -> None:
    if not api.local.node_id:
        raise UnsupportedError("Invalid method: this agent is not a client")


def _needs_server(api: Api) -> None:
    if not api.local.is_server:
        raise UnsupportedError("Invalid method: this agent is not a server")


ROUTES = [
    Route("GET", "/v1/agent/self", self_),
    Route("GET", "/v1/agent/members", reader(status.MEMBERS)),
    Route("GET", "/v1/agent/health", health),
    Route("GET", "/v1/agent/servers", servers),
    Route("PUT POST", "/v1/agent/servers", set_servers),
    Route("PUT POST", "/v1/agent/join", join),
    Route("PUT POST", "/v1/agent/force-leave", force_leave),
    Route("PUT", "/v1/agent/admin-token", admin_token),
]
