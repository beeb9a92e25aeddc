"""/v1/session/*: the sessions that own KV locks."""

from __future__ import annotations

from typing import Any

from nomadpy.api.consul.call import Call, ConsulRoute, decode_struct
from nomadpy.api.messages import Reply
from nomadpy.hcl.durations import parse_duration
from nomadpy.models import calls
from nomadpy.models.base import Wire
from nomadpy.models.consul.sessions import DEFAULT_LOCK_DELAY_NS, NODE_CHECK
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import kv
from nomadpy.runtime.errors import InvalidRequestError

_MAX_DELAY_IN_SECONDS = 1000
"""Consul reads a smaller LockDelay as seconds, and a larger one as nanoseconds."""


class _ServiceCheck(Wire, frozen=True, kw_only=True):
    id: str = ""


class _Body(Wire, frozen=True, kw_only=True):
    """`checks` is the older name of `node_checks`."""

    name: str = ""
    node: str = ""
    lock_delay: Any = None
    behavior: str = ""
    ttl: str = ""
    checks: list[str] | None = None
    node_checks: list[str] | None = None
    service_checks: list[_ServiceCheck] | None = None


async def create(call: Call) -> Reply:
    """PUT /v1/session/create: by default, the session belongs to this agent's node."""
    body = decode_struct(await call.json() or {}, _Body)
    node_checks = [*(body.node_checks or ()), *(body.checks or ())]
    if body.node_checks is None and body.checks is None:
        node_checks = [NODE_CHECK]
    request = calls.SessionCreate(
        name=body.name,
        node=body.node or call.api.settings.node_name,
        lock_delay_ns=_lock_delay_ns(body.lock_delay),
        behavior=body.behavior,
        ttl=body.ttl,
        node_checks=tuple(dict.fromkeys(node_checks)),
        service_checks=tuple(check.id for check in body.service_checks or ()),
        options=call.write_options(),
    )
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


def _lock_delay_ns(value: Any) -> int:
    if value is None:
        return DEFAULT_LOCK_DELAY_NS
    if isinstance(value, str):
        try:
            return parse_duration(value)
        except ValueError as error:
            raise InvalidRequestError(f"Request decode failed: {error}") from error
    if type(value) in (int, float) and abs(value) < 2**63:
        number = max(0, int(value))
        return number * 1_000_000_000 if number < _MAX_DELAY_IN_SECONDS else number
    raise InvalidRequestError('Request decode failed: LockDelay must be a duration, such as "15s"')


ROUTES = (
    ConsulRoute("PUT", "/v1/session/create", create, "kv:write"),
    ConsulRoute("PUT", "/v1/session/renew/{id:.*}", renew, "kv:write"),
    ConsulRoute("PUT", "/v1/session/destroy/{id:.*}", destroy, "kv:write"),
    ConsulRoute("GET", "/v1/session/info/{id:.*}", info, "kv:read"),
    ConsulRoute("GET", "/v1/session/node/{name:.*}", of_node, "kv:read"),
    ConsulRoute("GET", "/v1/session/list", list_all, "kv:read"),
)
