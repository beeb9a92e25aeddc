"""Rank nodes by what is really free on them, given the load that their clients measure outside the cluster.

A node is overloaded if its allocations and its outside load together exceed its capacity. A placement that would
overload a node ranks below all others instead of being ruled out. So whatever fits by reservations is still placed,
nothing is preempted because of a measurement, and the plan applier has nothing more to check.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.outside_load import UNITS, outside_load_of
from nomadpy.models.statuses import PLACED_DESPITE
from nomadpy.scheduler.capacity.fit import Amount
from nomadpy.scheduler.placement.ranking import OUTSIDE_LOAD
from nomadpy.scheduler.placement.resource_request import NodeUse
from nomadpy.scheduler.snapshot import Snapshot

PENALTIES = {"cpu": -3.0, "disk": -6.0, "memory": -9.0}
"""By overloaded resource. A task is slower without CPU, fails to write without disk, and is killed without memory.

The steps are wider than the range of all other scores together.
"""
_RESOURCES = {penalty: resource for resource, penalty in PENALTIES.items()}


def weigh(packing: float, use: NodeUse, amount: Amount) -> tuple[float, float]:
    """Return a node's packing score given its outside load, and its penalty if `amount` would overload it, or 0.

    Outside load lowers the score, because counting it as usage would attract bin packing to the busiest hosts.
    Among overloaded nodes, the least overloaded scores best.
    """
    have, outside = use.have, use.have.outside
    if outside is None:
        return packing, 0.0
    excess = use.memory_mb + amount.memory_mb - have.offered_memory_mb
    if excess > 0 and outside.memory and amount.memory_mb:
        return have.memory_mb / (have.memory_mb + excess), PENALTIES["memory"]
    excess = use.disk_mb + amount.disk_mb - have.offered_disk_mb
    if excess > 0 and outside.disk and amount.disk_mb:
        return have.disk_mb / (have.disk_mb + excess), PENALTIES["disk"]
    excess = use.cpu + amount.cpu - have.offered_cpu
    if excess > 0 and outside.cpu and amount.cpu:
        return have.cpu / (have.cpu + excess), PENALTIES["cpu"]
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
    amount = getattr(outside_load_of(node), resource)
    text = (
        f"{PLACED_DESPITE}: {node.name} lacks free {resource}, because {amount:,} {UNITS[resource]} "
        "is in use outside the cluster. Reduce that load, or add a node and run `nomadpy rebalance`"
    )
    return msgspec.structs.replace(alloc, desired_description=text)


def warnings_of(placements: Iterable[Allocation], limit: int = 5) -> list[str]:
    """Return the first few distinct warnings of a plan's new allocations."""
    warnings = dict.fromkeys(
        f'Group "{alloc.task_group}" would be {alloc.desired_description}'
        for alloc in placements
        if not alloc.create_index and alloc.desired_description.startswith(PLACED_DESPITE)
    )
    return list(warnings)[:limit]
