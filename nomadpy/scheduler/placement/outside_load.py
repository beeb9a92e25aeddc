"""Rank nodes by what is really free on them, given the outside load and the overuse that their clients measure.

A node is overloaded if those and its reservations together exceed its capacity. A placement that would
overload a node ranks below all others instead of being ruled out. So whatever fits by reservations is still placed,
nothing is preempted because of a measurement, and the plan applier has nothing more to check.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.outside_load import NO_LOAD, UNITS, Load, outside_load_of
from nomadpy.models.nodes.overuse import overuse_of, total_of
from nomadpy.models.statuses import PLACED_DESPITE
from nomadpy.scheduler.capacity.fit import Amount
from nomadpy.scheduler.placement.cluster import Cluster
from nomadpy.scheduler.placement.ranking import OUTSIDE_LOAD
from nomadpy.scheduler.placement.resource_request import NodeUse
from nomadpy.scheduler.snapshot import Snapshot

PENALTIES = {"cpu": -3.0, "disk": -6.0, "memory": -9.0}
"""By overloaded resource. A task is slower without CPU, fails to write without disk, and is killed without memory.

The steps are wider than the range of all other scores together.
"""
_UNLIMITED_MB = 1 << 40
_HEADROOM_SCALE_MB = 256
"""Among the nodes that lack headroom, the one with the most free memory scores best. This much raises -1/2 to -1/3."""
_RESOURCES = {penalty: resource for resource, penalty in PENALTIES.items()}


class Appetite(NamedTuple):
    """What a group's next allocation may use above its reservation."""

    expected: Load = Load()
    """The most overuse among its current allocations."""
    headroom_mb: int = 0
    """How far a new service may grow, if nothing shows yet how far it will."""


def appetite_of(job: Job, group: TaskGroup, cluster: Cluster) -> Appetite:
    """Return what the group's current allocations, or else its limits, suggest."""
    if group.name in cluster.expected_overuse or job.type != "service":
        return Appetite(cluster.expected_overuse.get(group.name, Load()))
    limits = [task.resources for task in group.tasks or () if task.resources]
    if any(limit.memory_max_mb < 0 for limit in limits):
        return Appetite(headroom_mb=_UNLIMITED_MB)
    return Appetite(
        headroom_mb=sum(max(0, limit.memory_max_mb - limit.memory_mb) for limit in limits)
    )


def weigh(
    packing: float, use: NodeUse, amount: Amount, appetite: Appetite, planned: Load = NO_LOAD
) -> tuple[float, float]:
    """Return a node's packing score given its unreserved load, and its penalty if `amount` would overload it, or 0.

    `planned` is the overuse that this pass has added to the node, which is negative after it has stopped an allocation.
    Unreserved load lowers the score, because counting it as usage would attract bin packing to the busiest hosts.
    Among overloaded nodes, the least overloaded scores best.
    """
    have, expected = use.have, appetite.expected
    load = have.unreserved or NO_LOAD
    free_mb = have.offered_memory_mb - use.memory_mb - planned.memory
    free_mb -= amount.memory_mb + expected.memory
    if free_mb < 0 and (load.memory or expected.memory) and amount.memory_mb:
        return have.memory_mb / (have.memory_mb - free_mb), PENALTIES["memory"]
    excess = use.disk_mb + amount.disk_mb - have.offered_disk_mb
    if excess > 0 and load.disk and amount.disk_mb:
        return have.disk_mb / (have.disk_mb + excess), PENALTIES["disk"]
    excess = use.cpu + planned.cpu + amount.cpu + expected.cpu - have.offered_cpu
    if excess > 0 and (load.cpu or expected.cpu) and amount.cpu:
        return have.cpu / (have.cpu + excess), PENALTIES["cpu"]
    # A lack of headroom is only a guess, so it must not outweigh affinities or the spreading of replicas.
    if appetite.headroom_mb and free_mb < min(appetite.headroom_mb, have.memory_mb // 2):
        return -1 / (2 + max(0, free_mb) / _HEADROOM_SCALE_MB), 0.0
    return packing * have.offered_share, 0.0


def overloaded_resource(scores: dict[str, float] | None) -> str:
    """Return the resource that a placement with these score components overloads, or ""."""
    return _RESOURCES.get(scores.get(OUTSIDE_LOAD, 0.0), "") if scores else ""


def with_warning(alloc: Allocation, snapshot: Snapshot) -> Allocation:
    """Return a new allocation with the cause in its description, if it overloads its node."""
    reported = (alloc.metrics.score_meta_data if alloc.metrics else None) or ()
    scores = next((score.scores for score in reported if score.node_id == alloc.node_id), None)
    resource, node = overloaded_resource(scores), snapshot.node(alloc.node_id)
    if not resource or node is None:
        return alloc
    cause = "outside load" if getattr(outside_load_of(node) or Load(), resource) else "overuse"
    text = (
        f"{PLACED_DESPITE} {cause}: {node.name} lacks free {resource}, because {describe_load(node, resource)}. "
        "Reduce that load, or add a node and run `nomadpy rebalance`"
    )
    return msgspec.structs.replace(alloc, desired_description=text)


def describe_load(node: Node, resource: str) -> str:
    """Return a clause about the unreserved use of one of a node's resources."""
    amounts = {
        "outside the cluster": getattr(outside_load_of(node) or Load(), resource),
        "above tasks' reservations": getattr(total_of(overuse_of(node).values()), resource),
    }
    clauses = [
        f"{amount:,} {UNITS[resource]} is in use {where}"
        for where, amount in amounts.items()
        if amount
    ]
    return " and ".join(clauses) or "the group's other allocations use more than they reserve"


def warnings_of(placements: Iterable[Allocation], limit: int = 5) -> list[str]:
    """Return the first few distinct warnings of a plan's new allocations."""
    warnings = dict.fromkeys(
        f'Group "{alloc.task_group}" would be {alloc.desired_description}'
        for alloc in placements
        if not alloc.create_index and alloc.desired_description.startswith(PLACED_DESPITE)
    )
    return list(warnings)[:limit]
