"""/ui/api/permissions: what the caller may do, so that the web UI offers only those actions.

The response is advisory. Every request is still authorized by its own route.
"""

import msgspec

from nomadpy.acl.compiled import CompiledRights, runs_place
from nomadpy.acl.permissions import EVERYTHING, NOTHING, Rights
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import query_options, token_of
from nomadpy.api.response import json_response
from nomadpy.api.ui import SWITCHED_OFF
from nomadpy.models import calls
from nomadpy.models.base import Wire
from nomadpy.rpc.methods import namespaces
from nomadpy.runtime.errors import NotFoundError

_CLUSTER = (
    "node:write",
    "operator:write",
    "operator:snapshot-save",
    "operator:inject-faults",
    "quota:write",
)
_ALSO_GRANTED_BY: dict[str, tuple[str, ...]] = {
    "submit-job": (),
    "register-job": ("submit-job",),
    "deregister-job": ("submit-job",),
    "purge-job": ("submit-job",),
    "scale-job": ("submit-job",),
    "revert-job": ("submit-job",),
    "promote-deployment": ("submit-job",),
    "pause-deployment": ("submit-job",),
    "fail-deployment": ("submit-job",),
    "force-periodic-job": ("submit-job", "dispatch-job"),
    "dispatch-job": (),
    "alloc-lifecycle": (),
    "alloc-exec": (),
    "host-volume-create": (),
    "host-volume-delete": (),
    "csi-write-volume": (),
}
"""The namespace capabilities that the UI's actions need, each with the broader ones that its routes also accept."""


class Permissions(Wire, frozen=True, kw_only=True):
    """The capabilities are named as in the UI's permissions.ts. The lists are empty for an unrestricted caller."""

    unrestricted: bool
    cluster: list[str]
    namespaces: dict[str, list[str]]
    """Every namespace that the caller can see."""


class _Namespace(Wire, frozen=True):
    name: str


async def _permissions(api: Api, request: Request) -> Reply:
    """With `name`, the response is about the variable, key, job or node pool of that name, in the request's namespace."""
    if not api.config.web_interface:
        raise NotFoundError(SWITCHED_OFF.decode())
    options = query_options(api, request)
    name = request.query.get("name")
    if name is None:
        listing = await api.caller.call(namespaces.LIST, calls.Read(options=options))
        visible = [row.name for row in msgspec.json.decode(listing.body, type=list[_Namespace])]
    else:
        visible = [options.namespace]
    rights = await _rights(api, request)
    permissions = Permissions(
        unrestricted=rights.management,
        cluster=_in_cluster(rights, name),
        namespaces={namespace: _in_namespace(rights, namespace, name) for namespace in visible},
    )
    reply = await json_response(request, msgspec.json.encode(permissions))
    reply.headers["Cache-Control"] = "no-store"
    return reply


async def _rights(api: Api, request: Request) -> Rights:
    if api.guard is None or not api.guard.required:
        return EVERYTHING
    if principal := await api.guard.who(token_of(request)):
        return principal.rights
    # This agent cannot resolve a token that is local to another region, so the UI hides nothing there.
    return EVERYTHING if api.other_region else NOTHING


def _in_cluster(rights: Rights, name: str | None) -> list[str]:
    if not isinstance(rights, CompiledRights):
        return []
    if name is not None:
        return [
            need for need in ("node_pool:write", "node_pool:delete") if rights.allows(need, name)
        ]
    granted = [need for need in _CLUSTER if rights.allows(need)]
    return [*granted, "node_pool:write"] if rights.writes_node_pools() else granted


def _in_namespace(rights: Rights, namespace: str, name: str | None) -> list[str]:
    if not isinstance(rights, CompiledRights):
        return []
    decisions = {
        need: any(rights.allows(f"namespace:{option}", namespace) for option in (need, *broader))
        for need, broader in _ALSO_GRANTED_BY.items()
    }
    if name is None:
        decisions["variables:write"] = rights.writes_variables(namespace)
        decisions["kv:write"] = rights.allows_some_key(namespace, "write")
    else:
        decisions["variables:write"] = rights.allows_variable(namespace, name, "write")
        decisions["variables:destroy"] = rights.allows_variable(namespace, name, "destroy")
        decisions["kv:write"] = rights.allows_key(namespace, name, "write")
        decisions["kv:write-tree"] = rights.allows_key_tree(namespace, name, "write")
        if rights.allows("runs:write", runs_place(namespace, name)):
            decisions |= dict.fromkeys(("dispatch-job", "deregister-job", "purge-job"), True)
    return [need for need, is_granted in decisions.items() if is_granted]


ROUTE = Route("GET", "/ui/api/permissions", _permissions)
