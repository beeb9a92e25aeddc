"""The progress of adding and removing the nodes of a pool. It is replicated, so a new leader continues it.

Times are nanoseconds since 1970.
"""

from __future__ import annotations

from typing import Literal

from nomadpy.models.base import Wire
from nomadpy.models.node import Node


class NodeAddition(Wire, frozen=True, kw_only=True):
    """A request for nodes. index, ready: the state's index and the pool's ready nodes when it was made.

    phase: the script has yet to succeed; the nodes have until `until` to join; it failed.
    """

    id: str
    count: int
    index: int = 0
    ready: int = 0
    phase: Literal["asking", "joining", "failed"] = "asking"
    until: int = 0
    failures: int = 0


class NodeRemoval(Wire, frozen=True, kw_only=True):
    """A request to remove a node. until: when the phase runs out; while asking, when the script is next called."""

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
    """add_after, remove_after: no new request before then. events: the newest first.

    last_node: the node that was removed last, without its secret; it is the model for new nodes of an empty pool.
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
    """What the API shows. nodes: those that are not down."""

    pool: str
    min: int
    max: int
    nodes: int
    addition: NodeAddition | None
    removal: NodeRemoval | None
    events: list[PoolScalingEvent]
