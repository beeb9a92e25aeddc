"""Event topics, and the event format of /v1/event/stream."""

from typing import Any

from nomadpy.models.base import Wire

ALL = "*"
"""The wildcard for topics and keys."""

TOPICS = (
    "ACLAuthMethod",
    "ACLBindingRule",
    "ACLPolicy",
    "ACLRole",
    "ACLToken",
    "Alert",
    "Allocation",
    "CSIPlugin",
    "CSIVolume",
    "Deployment",
    "Evaluation",
    "HostVolume",
    "Job",
    "JobHealth",
    "Node",
    "NodePool",
    "Operator",
    "Service",
    "Variable",
)


class Event(Wire, frozen=True, kw_only=True):
    """A change to one object. `filter_keys` are other keys that match it, such as its job ID.

    `payload` maps the object's type to its new state, or to its last state if it was deleted.
    """

    topic: str
    type: str
    key: str
    namespace: str
    filter_keys: list[str] | None
    index: int
    payload: dict[str, Any]
