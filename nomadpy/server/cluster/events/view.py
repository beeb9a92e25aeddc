"""Filter events by the topics that a subscriber requested and is authorized to read."""

from nomadpy.acl.permissions import Rights
from nomadpy.acl.workload import WorkloadRights
from nomadpy.models.calls import EventsRead
from nomadpy.models.cluster.alerts import capability_for
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.models.event import ALL
from nomadpy.rpc.authorization import EVENT_NEEDS, namespace_of, require
from nomadpy.rpc.denials import denies_runs
from nomadpy.server.cluster.events.from_changes import PendingEvent
from nomadpy.server.cluster.events.stream import View


def view_of(rights: Rights, request: EventsRead, *, restrict_services: bool = True) -> View:
    """Return the event filter for a request and the caller's permissions.

    restrict_services: the setting acl.restrict_service_lookups. Raises PermissionDeniedError if a task requests
    services in a namespace that it cannot read.
    """
    topics, namespace = request.topics, request.options.namespace
    all_namespaces = namespace == ALL_NAMESPACES
    wildcard_keys = tuple(topics.get(ALL, ()))
    open_services = _open_services(rights, request, restricted=restrict_services)

    def matches(event: PendingEvent) -> bool:
        return (
            any(map(event.is_named, (*topics.get(event.topic, ()), *wildcard_keys)))
            and (all_namespaces or event.namespace in ("", namespace))
            and (
                rights.management
                or (event.topic == "Service" and event.namespace == open_services)
                or _may_see(rights, event)
            )
        )

    topics_key = tuple(sorted((topic, tuple(keys)) for topic, keys in topics.items()))
    return View(name=(rights, namespace, topics_key), shows=matches)


def is_partial(request: EventsRead) -> bool:
    """Whether the caller's permissions can hide some of a topic's events."""
    return request.options.namespace == ALL_NAMESPACES or "Variable" in request.topics


def _open_services(permissions: Rights, request: EventsRead, *, restricted: bool) -> str | None:
    """Return the namespace whose service events a task gets without a policy: the same as /v1/services lists for it."""
    if not isinstance(permissions, WorkloadRights) or "Service" not in request.topics:
        return None
    namespace = namespace_of(request)
    if namespace in (ALL_NAMESPACES, permissions.namespace):
        return permissions.namespace
    if restricted:
        require((EVENT_NEEDS["Service"],), permissions, namespace)
        return None
    return namespace


def _may_see(permissions: Rights, event: PendingEvent) -> bool:
    if denies_runs(permissions, event.namespace, event.runs_rule_name):
        return False
    needed = EVENT_NEEDS.get(event.topic, "management")
    if event.topic == "Alert" and event.filter_keys:
        return permissions.allows(
            capability_for(event.filter_keys[0], event.namespace), event.namespace
        )
    if needed == "variables:list":
        return permissions.allows_variable(event.namespace, event.key, "list")
    return permissions.allows(needed, event.namespace)
