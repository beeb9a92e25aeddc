"""Which events a reader gets: what it asks for, as far as it may see their objects."""

from __future__ import annotations

from nomadpy.acl.rights import Rights
from nomadpy.models.calls import EventsRead
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.models.event import ALL
from nomadpy.rpc.authorization import EVENT_NEEDS
from nomadpy.server.events.from_changes import PendingEvent
from nomadpy.server.events.stream import View


def view_of(rights: Rights, request: EventsRead) -> View:
    """The view of a request by a caller with these rights."""
    topics, namespace = request.topics, request.options.namespace
    everywhere = namespace == ALL_NAMESPACES
    of_all = tuple(topics.get(ALL, ()))

    def shows(event: PendingEvent) -> bool:
        return (
            any(map(event.is_named, (*topics.get(event.topic, ()), *of_all)))
            and (everywhere or event.namespace in ("", namespace))
            and (rights.management or _may_see(rights, event))
        )

    named = tuple(sorted((topic, tuple(keys)) for topic, keys in topics.items()))
    return View(name=(rights, namespace, named), shows=shows)


def is_partial(request: EventsRead) -> bool:
    """Whether events may be missing because the caller may see some objects of a topic and others not."""
    return request.options.namespace == ALL_NAMESPACES or "Variable" in request.topics


def _may_see(rights: Rights, event: PendingEvent) -> bool:
    needed = EVENT_NEEDS.get(event.topic, "management")
    if needed == "variables:list":
        return rights.allows_variable(event.namespace, event.key, "list")
    return rights.allows(needed, event.namespace)
