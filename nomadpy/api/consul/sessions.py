"""/v1/session/*: the sessions that own KV locks."""

from nomadpy.api.bodies import SessionRequest
from nomadpy.api.consul.call import Call, ConsulRoute, decode_struct
from nomadpy.api.kv_requests import session_call
from nomadpy.api.messages import Reply
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import kv


async def create(call: Call) -> Reply:
    """PUT /v1/session/create."""
    body = decode_struct(await call.json() or {}, SessionRequest)
    request = session_call(body, call.api.settings.node_name, call.write_options())
    return await call.reply(await call.api.caller.call(kv.CREATE_SESSION, request))


async def renew(call: Call) -> Reply:
    """PUT /v1/session/renew/ID."""
    return await _write(call, kv.RENEW_SESSION)


async def destroy(call: Call) -> Reply:
    """PUT /v1/session/destroy/ID."""
    return await _write(call, kv.DESTROY_SESSION)


async def info(call: Call) -> Reply:
    """GET /v1/session/info/ID: an empty array if the session has ended."""
    return await call.reply(await call.read(kv.LIST_SESSIONS, call.name("Missing session")))


async def of_node(call: Call) -> Reply:
    """GET /v1/session/node/NAME."""
    flags = {"node": call.name("Missing node name")}
    return await call.reply(await call.read(kv.LIST_SESSIONS, flags=flags))


async def list_all(call: Call) -> Reply:
    """GET /v1/session/list."""
    return await call.reply(await call.read(kv.LIST_SESSIONS))


async def _write(call: Call, method: Method[calls.Write, Answer]) -> Reply:
    request = calls.Write(id=call.name("Missing session"), options=call.write_options())
    return await call.reply(await call.api.caller.call(method, request))


ROUTES = (
    ConsulRoute("PUT", "/v1/session/create", create, "kv:write"),
    ConsulRoute("PUT", "/v1/session/renew/{id:.*}", renew, "kv:write"),
    ConsulRoute("PUT", "/v1/session/destroy/{id:.*}", destroy, "kv:write"),
    ConsulRoute("GET", "/v1/session/info/{id:.*}", info, "kv:read"),
    ConsulRoute("GET", "/v1/session/node/{name:.*}", of_node, "kv:read"),
    ConsulRoute("GET", "/v1/session/list", list_all, "kv:read"),
)
