"""Filter events by the topics that a subscriber requested and is authorized to read."""

from __future__ import annotations

from nomadpy.acl.permissions import Rights
from nomadpy.acl.workload import WorkloadRights
from nomadpy.models.calls import EventsRead
from nomadpy.models.cluster._alerts import capability_for
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.models.event import ALL
from nomadpy.rpc.authorization import EVENT_NEEDS, namespace_of, require
from nomadpy.server.events.from_changes import PendingEvent
from nomadpy.server.events.stream import View


def view_of(rights: Rights, request: EventsRead, *, restrict_services: bool = True) -> View:
    """The view of a request by a caller with these rights.

    restrict_services: the setting acl.restrict_service_lookups.
    Raises PermissionDeniedError when a task requests the services of a namespace that is closed to it.
    """
    topics, namespace = request.topics, request.options.namespace
    everywhere = namespace == ALL_NAMESPACES
    of_all = tuple(topics.get(ALL, ()))
    open_services = _open_services(rights, request, restricted=restrict_services)

    def shows(event: PendingEvent) -> bool:
        return (
            any(map(event.is_named, (*topics.get(event.topic, ()), *of_all)))
            and (everywhere or event.namespace in ("", namespace))
            and (
                rights.management
                or (event.topic == "Service" and event.namespace == open_services)
                or _may_see(rights, event)
            )
        )

    named = tuple(sorted((topic, tuple(keys)) for topic, keys in topics.items()))
    return View(name=(rights, namespace, named), shows=shows)


def is_partial(request: EventsRead) -> bool:
    """Whether events may be missing because the caller may see some objects of a topic and others not."""
    return request.options.namespace == ALL_NAMESPACES or "Variable" in request.topics


def _open_services(rights: Rights, request: EventsRead, *, restricted: bool) -> str | None:
    """Return the namespace whose service events a task gets without a policy: the same as /v1/services lists for it."""
    if not isinstance(rights, WorkloadRights) or "Service" not in request.topics:
        return None
    namespace = namespace_of(request)
    if namespace in (ALL_NAMESPACES, rights.namespace):
        return rights.namespace
    if restricted:
        require((EVENT_NEEDS["Service"],), rights, namespace)
        return None
    return namespace


def _may_see(rights: Rights, event: PendingEvent) -> bool:
    needed = EVENT_NEEDS.get(event.topic, "management")
    if event.topic == "Alert" and event.filter_keys:
        return rights.allows(capability_for(event.filter_keys[0], event.namespace), event.namespace)
    if needed == "variables:list":
        return rights.allows_variable(event.namespace, event.key, "list")
    return rights.allows(needed, event.namespace)
