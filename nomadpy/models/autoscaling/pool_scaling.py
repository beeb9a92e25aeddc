"""The progress of scaling a node pool. It is replicated so that a new leader can resume it.

Times are Unix nanoseconds.
"""

from typing import Literal

from nomadpy.models.base import Wire
from nomadpy.models.nodes.node import Node


class NodeAddition(Wire, frozen=True, kw_only=True):
    """A request for nodes. `index` and `ready` record the state index and the pool's ready nodes at the time.

    `phase` says whether the script has yet to succeed, the nodes have until `until` to join, or the request failed.
    """

    id: str
    count: int
    index: int = 0
    ready: int = 0
    phase: Literal["asking", "joining", "failed"] = "asking"
    until: int = 0
    failures: int = 0


class NodeRemoval(Wire, frozen=True, kw_only=True):
    """A request to remove a node. `until` is the phase's deadline, or the time of the next script call."""

    id: str
    node_id: str
    node_name: str = ""
    phase: Literal["draining", "asking", "leaving"] = "draining"
    until: int = 0
    failures: int = 0


class PoolScalingEvent(Wire, frozen=True, kw_only=True):
    time: int
    message: str
    error: bool = False


class PoolScaling(Wire, frozen=True, kw_only=True):
    """A pool's scaling state. `add_after` and `remove_after` are cooldown deadlines, and `events` is newest first.

    `last_node` is the most recently removed node, without its secret. It serves as the template for an empty pool.
    """

    pool: str
    addition: NodeAddition | None = None
    removal: NodeRemoval | None = None
    add_after: int = 0
    remove_after: int = 0
    last_node: Node | None = None
    events: tuple[PoolScalingEvent, ...] = ()
    modify_index: int = 0


class PoolScalingStatus(Wire, frozen=True, kw_only=True):
    """A pool's scaling status in the API. `nodes` excludes those that are down."""

    pool: str
    min: int
    max: int
    nodes: int
    addition: NodeAddition | None
    removal: NodeRemoval | None
    events: list[PoolScalingEvent]
