"""Simulated changes and rebalancing proposals, extensions of Nomad's API."""

from typing import Any

from nomadpy.models.allocations.allocation import Allocation, AllocationMetric
from nomadpy.models.base import Wire


class AddedNodes(Wire, frozen=True, kw_only=True):
    """Hypothetical nodes: `count` copies of the node `like`, with any nonzero sizes overridden."""

    count: int = 1
    like: str = ""
    cpu: int = 0
    memory_mb: int = 0
    disk_mb: int = 0
    datacenter: str = ""
    node_pool: str = ""


class WhatIfRequest(Wire, frozen=True, kw_only=True):
    """Hypothetical changes, applied together. Nodes are given by name or ID, and `jobs_stopped` by ID."""

    nodes_down: list[str] | None = None
    nodes_drained: list[str] | None = None
    nodes_added: list[AddedNodes] | None = None
    jobs: list[dict[str, Any]] | None = None
    jobs_stopped: list[str] | None = None


class Move(Wire, frozen=True, kw_only=True):
    """An allocation's move between nodes. For rebalancing, `gain` is the improvement in score, and `to_node_id` is set."""

    alloc_id: str = ""
    namespace: str = ""
    job_id: str = ""
    task_group: str = ""
    name: str = ""
    from_node: str = ""
    to_node: str = ""
    gain: float = 0.0
    to_node_id: str = ""


class Unplaced(Wire, frozen=True, kw_only=True):
    """A group that would lack allocations, and why."""

    namespace: str = ""
    job_id: str = ""
    task_group: str = ""
    count: int = 0
    metrics: AllocationMetric | None = None


class NodeLoad(Wire, frozen=True, kw_only=True):
    """A node's usage before and after, in MHz and MiB."""

    node: str = ""
    cpu_total: int = 0
    memory_total_mb: int = 0
    cpu_before: int = 0
    cpu_after: int = 0
    memory_before_mb: int = 0
    memory_after_mb: int = 0
    allocs_before: int = 0
    allocs_after: int = 0


class WhatIfResponse(Wire, frozen=True, kw_only=True):
    """The simulated outcome once everything is healthy. `settled` is False if it did not converge.

    Allocations are `moved` to another node, newly `placed`, `stopped` without a replacement, or `evicted` by preemption.
    """

    moved: list[Move] | None = None
    placed: list[Move] | None = None
    stopped: list[Move] | None = None
    evicted: list[Move] | None = None
    unplaced: list[Unplaced] | None = None
    nodes: list[NodeLoad] | None = None
    settled: bool = True
    index: int = 0


class RebalanceRequest(Wire, frozen=True, kw_only=True):
    """A rebalancing request. `goal` is pack, spread or relieve.

    It defaults to relieve if that finds a move, and otherwise to the cluster's algorithm.

    `max_moves` and `max_per_job` limit the moves, `job_id` restricts them to one job, and `dry_run` only reports them.
    """

    goal: str = ""
    max_moves: int = 10
    max_per_job: int = 1
    namespace: str = ""
    job_id: str = ""
    dry_run: bool = False


class RebalanceResponse(Wire, frozen=True, kw_only=True):
    """The moves in order, with the goal's score (0 to 1) and the nodes in use before and after.

    `eval_ids` are the evaluations that perform them, and are empty for a dry run. `warning` says what limited the search.
    """

    goal: str = ""
    moves: list[Move] | None = None
    score_before: float = 0.0
    score_after: float = 0.0
    nodes_used_before: int = 0
    nodes_used_after: int = 0
    eval_ids: list[str] | None = None
    index: int = 0
    warning: str = ""


def move_of(alloc: Allocation, from_node: str, to_node: str, gain: float = 0.0) -> Move:
    """Return the move of an allocation between two nodes, which are given by name."""
    return Move(
        alloc_id=alloc.id,
        namespace=alloc.namespace,
        job_id=alloc.job_id,
        task_group=alloc.task_group,
        name=alloc.name,
        from_node=from_node,
        to_node=to_node,
        gain=gain,
    )
