"""/v1/agent/*: this agent's description, and the services and checks of its node.

Consul keeps these in the local agent. Ours are in the replicated catalog, so they need a server and survive the agent.
"""

import asyncio
from typing import Any

import msgspec

from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.consul.callers import require_access
from nomadpy.api.consul.catalog import Handler, write, writer
from nomadpy.api.messages import Reply
from nomadpy.models import calls
from nomadpy.models.consul.catalog import (
    CONSUL_VERSION,
    NODE_MAINTENANCE,
    SERF_HEALTH,
    SERVICE_MAINTENANCE,
)
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import catalog
from nomadpy.rpc.methods.status import LEADER
from nomadpy.runtime.errors import NomadError

_ALIVE, _FAILED = 1, 4  # Serf's member statuses
_LEADER_TIMEOUT_S = 0.5
_SEVERITY = ("passing", "warning", "critical", "maintenance")
_HEALTH_STATUS_CODES = {"passing": 200, "warning": 429, "critical": 503, "maintenance": 503}
_MAINTENANCE_CHECKS = (NODE_MAINTENANCE, SERVICE_MAINTENANCE)
_NO_SERVICE, _NO_CHECK = "Missing service ID", "Missing check ID"

Json = dict[str, Any]


async def describe(call: Call) -> Reply:
    """GET /v1/agent/self, from which clients learn the node's name and datacenter."""
    settings, local = call.api.settings, call.api.local
    config = {
        "Datacenter": settings.datacenter,
        "PrimaryDatacenter": settings.datacenter,
        "NodeName": settings.node_name,
        "NodeID": local.node_id,
        "Revision": "nomadpy",
        "Server": local.is_server,
        "Version": CONSUL_VERSION,
    }
    node = {"Node": settings.node_name, "ID": local.node_id, "Address": settings.address}
    return await call.reply(
        {
            "Config": config,
            "DebugConfig": config | {"HTTPPort": settings.http_port, "DNSPort": settings.dns_port},
            "Coord": None,
            "Member": _member(call, node, is_server=local.is_server, is_alive=True),
            "Stats": {
                "consul": {
                    "server": str(local.is_server).lower(),
                    "leader_addr": await _leader_address(call),
                }
            },
            "Meta": {},
        }
    )


async def _leader_address(call: Call) -> str:
    """Return the leader's RPC address, or "". An agent describes itself even without servers."""
    request = calls.Read(options=QueryOptions(allow_stale=True))
    try:
        async with asyncio.timeout(_LEADER_TIMEOUT_S):
            answer = await call.api.caller.call(LEADER, request)
    except NomadError, TimeoutError:
        return ""
    return msgspec.json.decode(answer.body, type=str)


async def members(call: Call) -> Reply:
    """GET /v1/agent/members: the catalog's nodes that run an agent."""
    checks = await _fetch(call, catalog.HEALTH_STATE, "any", f'CheckID == "{SERF_HEALTH}"')
    is_alive = {check["Node"]: check["Status"] == "passing" for check in checks}
    servers = {instance["Node"] for instance in await _fetch(call, catalog.SERVICE, "consul")}
    return await call.reply(
        [
            _member(call, node, is_server=node["Node"] in servers, is_alive=is_alive[node["Node"]])
            for node in await _fetch(call, catalog.NODES)
            if node["Node"] in is_alive
            and (node["Node"] in servers or "wan" not in call.request.query)
        ]
    )


def _member(call: Call, node: Json, *, is_server: bool, is_alive: bool) -> Json:
    datacenter = node.get("Datacenter") or call.api.settings.datacenter
    return {
        "Name": node["Node"] + (f".{datacenter}" if "wan" in call.request.query else ""),
        "Addr": node["Address"],
        "Port": 0,  # there is no gossip
        "Tags": {
            "build": f"{CONSUL_VERSION}:nomadpy",
            "dc": datacenter,
            "id": node["ID"],
            "role": "consul" if is_server else "node",
            "segment": "",
            "vsn": "2",
        },
        "Status": _ALIVE if is_alive else _FAILED,
    }


def _local(method: Method[calls.Read, Answer]) -> Handler:
    """Return a handler that lists this node's services or checks. As in Consul, it never blocks."""

    async def handle(call: Call) -> Reply:
        expression = call.request.query.get("filter", "")
        return await call.reply(await _fetch(call, method, expression=expression))

    return handle


async def service(call: Call) -> Reply:
    """GET /v1/agent/service/ID."""
    instance = await _fetch(call, catalog.AGENT_SERVICE, call.name(_NO_SERVICE))
    reply = await call.reply(instance)
    reply.headers["X-Consul-Contenthash"] = instance["ContentHash"]
    return reply


async def health_by_name(call: Call) -> Reply:
    """GET /v1/agent/health/service/name/NAME: the worst status of the local instances, as a status code for load balancers."""
    name = call.name("Missing service name")
    instances = [
        instance for instance in await _local_health(call) if instance["Service"]["Service"] == name
    ]
    if not instances:
        return await _health_reply(call, [], f"ServiceName {name} Not Found")
    worst = max((instance["AggregatedStatus"] for instance in instances), key=_SEVERITY.index)
    return await _health_reply(call, instances, worst)


async def health_by_id(call: Call) -> Reply:
    """GET /v1/agent/health/service/id/ID: the same for one instance."""
    service_id = call.name(_NO_SERVICE)
    for instance in await _local_health(call):
        if instance["Service"]["ID"] == service_id:
            return await _health_reply(call, instance, instance["AggregatedStatus"])
    missing = {"AggregatedStatus": "critical", "Service": None, "Checks": None}
    return await _health_reply(call, missing, f"ServiceId {service_id} not found")


async def _local_health(call: Call) -> list[Json]:
    services = await _fetch(call, catalog.AGENT_SERVICES)
    checks: dict[str, list[Json]] = {}
    for check in (await _fetch(call, catalog.AGENT_CHECKS)).values():
        checks.setdefault(check["ServiceID"], []).append(check)
    instances = []
    for service_id, instance in services.items():
        own = [*checks.get(service_id, ()), *checks.get("", ())]
        status = max(map(_status_of, own), key=_SEVERITY.index, default="passing")
        instances.append({"AggregatedStatus": status, "Service": instance, "Checks": own})
    return instances


def _status_of(check: Json) -> str:
    return "maintenance" if check["CheckID"].startswith(_MAINTENANCE_CHECKS) else check["Status"]


async def _health_reply(call: Call, body: object, reason: str) -> Reply:
    status = _HEALTH_STATUS_CODES.get(reason, 404)
    request = call.request
    if request.query.get("format") == "text" or request.headers.get("Accept") == "text/plain":
        reply = await call.reply_raw(reason.encode(), Answer(), status=status)
    else:
        reply = await call.reply(body, status=status)
    reply.headers["X-Consul-Reason"] = reason[:200].encode("unicode_escape").decode()
    return reply


async def _fetch(
    call: Call, method: Method[calls.Read, Answer], name: str = "", expression: str = ""
) -> Any:
    """Return the current result of a catalog read, ignoring the request's blocking options."""
    identity = call.identity
    options = QueryOptions(namespace=identity.namespace, token=identity.token, filter=expression)
    request = calls.Read(id=name, options=options, flags={"node": call.api.settings.node_name})
    return msgspec.json.decode((await call.api.caller.call(method, request)).body)


async def node_maintenance(call: Call) -> Reply:
    """PUT /v1/agent/maintenance. It affects every namespace, so being a task is not enough."""
    if not call.identity.has_acls:
        require_access(call.api, call.identity._replace(is_anonymous=True), "catalog:write")
    return await writer(catalog.NODE_MAINTENANCE, "", "enable", "reason")(call)


def _set_check(status: str) -> Handler:
    async def handle(call: Call) -> Reply:
        flags = {"status": status, "note": call.request.query.get("note", "")}
        return await write(call, catalog.UPDATE_CHECK, call.name(_NO_CHECK), flags)

    return handle


def _get(path: str, handler: Handler, *parameters: str) -> ConsulRoute:
    return ConsulRoute("GET", f"/v1/agent/{path}", handler, "catalog:read", parameters)


def _put(path: str, handler: Handler, *parameters: str) -> ConsulRoute:
    return ConsulRoute("PUT", f"/v1/agent/{path}", handler, "catalog:write", parameters)


def _put_as_is(
    path: str, method: Method[calls.CatalogWrite, Answer], missing: str = "", *parameters: str
) -> ConsulRoute:
    return _put(path, writer(method, missing, *parameters), *parameters)


ROUTES = (
    _get("self", describe),
    _get("members", members, "wan", "segment"),
    _get("services", _local(catalog.AGENT_SERVICES), "filter"),
    _get("checks", _local(catalog.AGENT_CHECKS), "filter"),
    _get("service/{id:.*}", service),
    _get("health/service/name/{name:.*}", health_by_name, "format"),
    _get("health/service/id/{id:.*}", health_by_id, "format"),
    _put_as_is("service/register", catalog.REGISTER_SERVICE, "", "replace-existing-checks"),
    _put_as_is("service/deregister/{id:.*}", catalog.DEREGISTER_SERVICE, _NO_SERVICE),
    _put_as_is(
        "service/maintenance/{id:.*}", catalog.SERVICE_MAINTENANCE, _NO_SERVICE, "enable", "reason"
    ),
    _put("maintenance", node_maintenance, "enable", "reason"),
    _put_as_is("check/register", catalog.REGISTER_CHECK),
    _put_as_is("check/deregister/{id:.*}", catalog.DEREGISTER_CHECK, _NO_CHECK),
    _put_as_is("check/update/{id:.*}", catalog.UPDATE_CHECK, _NO_CHECK),
    _put("check/pass/{id:.*}", _set_check("passing"), "note"),
    _put("check/warn/{id:.*}", _set_check("warning"), "note"),
    _put("check/fail/{id:.*}", _set_check("critical"), "note"),
)
