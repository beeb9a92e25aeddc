"""Search.Prefix: prefix search across all object types."""

from collections.abc import Callable, Iterable

from nomadpy.feature_state.csi import plugin_refs
from nomadpy.models import calls
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.replies import SearchResponse
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import search
from nomadpy.runtime.errors import PermissionDeniedError, ValidationError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_namespaces, visible_pools, visible_to
from nomadpy.state.engine.snapshot import Snapshot

LIMIT = 20
CONTEXTS = (
    "allocs",
    "jobs",
    "nodes",
    "node_pools",
    "evals",
    "deployment",
    "namespaces",
    "vars",
    "host_volumes",
    "scaling_policy",
    "plugins",
    "volumes",
)
_NEEDS = {
    "vars": "variables:list",
    "host_volumes": "namespace:host-volume-read",
    "volumes": "namespace:csi-list-volume",
}
_BY_ROW = frozenset({"namespaces", "node_pools"})
"""Object types that anyone can list, with results filtered per caller."""


class Search:
    """The Search.Prefix handler. `id` is the prefix, and the `context` flag selects the object
    type.
    """

    def __init__(self, services: Services, run_blocking: RunBlocking) -> None:
        """run_blocking: runs a function off the event loop."""
        self._run_blocking = run_blocking
        self._queries = services.queries
        services.router.register(search.PREFIX, self.prefix)

    async def prefix(self, call: CallContext, request: calls.Read) -> Answer:
        """At most 20 IDs of each kind."""
        context = check_context(request.flags.get("context", ""))
        chosen = permitted(call, request.options.namespace, context)

        def read(snapshot: Snapshot) -> Found:
            matches: dict[str, list[str] | None] = {}
            truncations: dict[str, bool] = {}
            for name in chosen:
                ids = ids_by_prefix(snapshot, call, request, name)
                matches[name] = ids[:LIMIT]
                truncations[name] = len(ids) > LIMIT
            index = snapshot.index
            value = SearchResponse(
                matches=matches, truncations=truncations, index=index, known_leader=True
            )
            return Found(index=index, value=value)

        # This can scan many rows in other namespaces.
        return await self._queries.answer_beside(request.options, read, self._run_blocking)


def check_context(context: str) -> str:
    """Return the object type to search, which defaults to "all". Raises ValidationError for an unknown type."""
    if context not in (*CONTEXTS, "all", ""):
        raise ValidationError(
            f"context must be one of {list(CONTEXTS)} or 'all' for all contexts; got \"{context}\""
        )
    return context or "all"


def permitted(call: CallContext, namespace: str, context: str) -> tuple[str, ...]:
    """Return the requested object types that the caller can read. Raises PermissionDeniedError if there are none."""
    requested = CONTEXTS if context == "all" else (context,)
    permissions = call.principal.rights
    if permissions.management:
        return requested

    def can_read(kind: str) -> bool:
        if kind == "nodes":
            return permissions.allows("node:read")
        if kind == "plugins":
            return permissions.allows("plugin:list")
        if kind == "vars":
            return namespace == ALL_NAMESPACES or permissions.lists_variables(namespace)
        if kind in _BY_ROW or namespace == ALL_NAMESPACES:
            return True
        return permissions.allows(_NEEDS.get(kind, "namespace:read-job"), namespace)

    readable = tuple(kind for kind in requested if can_read(kind))
    if not readable or (context == "all" and _BY_ROW.issuperset(readable)):
        raise PermissionDeniedError
    return readable


def ids_by_prefix(
    snapshot: Snapshot, call: CallContext, request: calls.Read, context: str, *, most: int = LIMIT
) -> list[str]:
    """Return the matching IDs of one type, up to `most` plus one so that truncation can be detected."""
    prefix = request.id
    visible = visible_to(call, request.options, _NEEDS.get(context, "namespace:read-job"))
    # UUIDs are looked up by whole bytes, so a trailing odd digit is ignored.
    digits = prefix.replace("-", "")
    even = prefix[:-1] if len(digits) % 2 and context in ("allocs", "nodes", "evals") else prefix

    sources: dict[str, Callable[[], Iterable[str]]] = {
        "allocs": lambda: (a.id for a in visible.filter(snapshot.allocs_by_prefix(even))),
        "evals": lambda: (e.id for e in visible.filter(snapshot.evals_by_prefix(even))),
        "nodes": lambda: (n.id for n in snapshot.nodes_by_prefix(even)),
        "jobs": lambda: (
            j.id for j in visible.select(lambda name: snapshot.jobs_by_prefix(name, prefix))
        ),
        "deployment": lambda: (
            d.id for d in visible.filter(snapshot.deployments_by_prefix(prefix))
        ),
        "node_pools": lambda: (p.name for p in visible_pools(call, snapshot.node_pools())),
        "vars": lambda: (
            v.path for v in visible.select(lambda namespace: snapshot.variables(namespace, prefix))
        ),
        "namespaces": lambda: (n.name for n in visible_namespaces(call, snapshot.namespaces())),
        "host_volumes": lambda: (
            v.id for v in visible.select(lambda name: snapshot.host_volumes(name, prefix))
        ),
        "plugins": lambda: (plugin.id for plugin in plugin_refs(snapshot)),
        "volumes": lambda: (
            v.id for v in visible.select(lambda name: snapshot.csi_volumes(name, prefix))
        ),
        "scaling_policy": lambda: (
            policy.id for job, policy in snapshot.scaling_policies() if visible.shows(job)
        ),
    }
    matches: list[str] = []
    for identity in sources[context]():
        if identity.startswith(even):
            matches.append(identity)
            if len(matches) > most:
                break
    return matches
