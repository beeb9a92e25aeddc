"""Build the events that a node's status lists."""

from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.node import NodeEvent


def node_event(message: str, subsystem: str, now_ns: int) -> NodeEvent:
    """Build a node event, with its time in whole seconds."""
    return NodeEvent(
        message=message, subsystem=subsystem, timestamp=from_ns(now_ns - now_ns % 1_000_000_000)
    )
