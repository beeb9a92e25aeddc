"""Search.Fuzzy: find names that contain a substring, along with their scope.

The search scans every object, off the event loop. Only the number of results is limited.
"""

from collections.abc import Iterator

from nomadpy.feature_state.csi import plugin_refs
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Job
from nomadpy.models.network.secret_tags import REDACTED
from nomadpy.models.replies import FuzzyMatch, FuzzySearchResponse
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import search
from nomadpy.runtime.errors import ValidationError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.visibility import visible_namespaces, visible_pools, visible_to
from nomadpy.server.workloads.search.prefix import (
    CONTEXTS,
    check_context,
    ids_by_prefix,
    permitted,
)
from nomadpy.state.engine.snapshot import Snapshot

LIMIT = 100
"""The maximum number of results per object type."""
LEAST, MOST = 2, 256
"""The length limit for a search string."""

_BY_ID = ("allocs", "deployment", "evals", "host_volumes", "scaling_policy", "volumes")
"""Object types that are also matched by ID prefix."""
_DRIVER_FIELDS = {
    "docker": ("images", "image"),
    "podman": ("images", "image"),
    "exec": ("commands", "command"),
    "raw_exec": ("commands", "command"),
    "java": ("classes", "class"),
}
"""The result type and the searchable config field for each driver."""

Named = Iterator[tuple[str, str, tuple[str, ...]]]
"""A type, a name and its scope, outermost first: namespace, job, group, task."""


class FuzzySearch:
    """The Search.Fuzzy handler. `id` is the search text, and the `context` flag selects the object
    type.
    """

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        self._long_work = services.long_work
        services.router.register(search.FUZZY, self.fuzzy)

    async def fuzzy(self, call: CallContext, request: calls.Read) -> Answer:
        """Return up to 100 names per type, earliest match position first."""
        context, length = check_context(request.flags.get("context", "")), len(request.id)
        if length < LEAST:
            raise ValidationError(
                f"fuzzy search query must be at least {LEAST} characters, got {length}"
            )
        if length > MOST:
            raise ValidationError(
                f"fuzzy search query must be at most {MOST} characters, got {length}"
            )
        chosen = permitted(call, request.options.namespace, context)

        def read(snapshot: Snapshot) -> Found:
            return Found(index=snapshot.index, value=_search(snapshot, call, request, chosen))

        return await self._queries.answer_beside(request.options, read, self._long_work.do)


def _search(
    snapshot: Snapshot, call: CallContext, request: calls.Read, chosen: tuple[str, ...]
) -> FuzzySearchResponse:
    text = request.id.casefold()
    hits_by_kind: dict[str, list[tuple[int, str, tuple[str, ...]]]] = {}
    for kind, name, scope in _names(snapshot, call, request, chosen):
        at = name.casefold().find(text)
        if at >= 0:
            hits_by_kind.setdefault(kind, []).append((at, name, scope))
    matches = {
        kind: [FuzzyMatch(id=name, scope=list(scope) or None) for _, name, scope in sorted(hits)]
        for kind, hits in hits_by_kind.items()
    }
    for kind in _BY_ID:
        if kind in chosen:
            ids = ids_by_prefix(snapshot, call, request, kind, most=LIMIT)
            matches[kind] = [
                *matches.get(kind, []),
                *(FuzzyMatch(id=object_id) for object_id in ids),
            ]
    truncated = {kind: len(hits) > LIMIT for kind, hits in matches.items()}
    return FuzzySearchResponse(
        matches={kind: hits[:LIMIT] for kind, hits in matches.items()},
        truncations=dict.fromkeys(CONTEXTS, False) | truncated,
        index=snapshot.index,
        known_leader=True,
    )


def _names(
    snapshot: Snapshot, call: CallContext, request: calls.Read, chosen: tuple[str, ...]
) -> Named:
    """The names of all objects of the chosen kinds that the caller may see."""
    visible = visible_to(call, request.options, "namespace:read-job")
    if "jobs" in chosen:
        view = SecretsView(call.principal.rights)
        for job in visible.select(snapshot.jobs):
            yield from _names_in_job(view.show(job))
    if "allocs" in chosen:
        for alloc in visible.filter(snapshot.allocs()):
            yield "allocs", alloc.name, (alloc.namespace, alloc.id)
    if "nodes" in chosen:
        for node in snapshot.nodes():
            yield "nodes", node.name, (node.id,)
    if "plugins" in chosen:
        for plugin in plugin_refs(snapshot):
            yield "plugins", plugin.id, ()
    if "node_pools" in chosen:
        for pool in visible_pools(call, snapshot.node_pools()):
            yield "node_pools", pool.name, ()
    if "namespaces" in chosen:
        for namespace in visible_namespaces(call, snapshot.namespaces()):
            yield "namespaces", namespace.name, ()


def _names_in_job(job: Job) -> Named:
    job_scope = (job.namespace, job.id)
    yield "jobs", job.name, job_scope
    for group in job.task_groups or []:
        yield "groups", group.name, job_scope
        for service in group.services or []:
            yield "services", service.name, (*job_scope, group.name)
        for task in group.tasks or []:
            yield "tasks", task.name, (*job_scope, group.name)
            task_scope = (*job_scope, group.name, task.name)
            for service in task.services or []:
                yield "services", service.name, task_scope
            kind, setting = _DRIVER_FIELDS.get(task.driver, ("", ""))
            value = (task.config or {}).get(setting)
            if isinstance(value, str) and value not in ("", REDACTED):
                yield kind, value, task_scope
