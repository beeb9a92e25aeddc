"""Check whether a plan still fits on each node. The plan applier runs this against the latest state."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal, server_terminal
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.plan import AllocStop, Plan
from nomadpy.scheduler.capacity.fit import allocs_fit, capacity, usage
from nomadpy.scheduler.capacity.readiness import not_ready
from nomadpy.scheduler.capacity.stopping_allocs import taken_by_leaving
from nomadpy.scheduler.snapshot import Snapshot


class NodePlan(msgspec.Struct):
    """A plan's changes on one node."""

    placements: list[Allocation]
    stops: list[AllocStop]


def plan_by_node(plan: Plan) -> dict[str, NodePlan]:
    """Return the plan cut into nodes, in the order in which it names them."""
    nodes: dict[str, NodePlan] = {}
    for alloc in plan.placements:
        wanted = nodes.get(alloc.node_id)
        if wanted is None:
            nodes[alloc.node_id] = NodePlan([alloc], [])
        else:
            wanted.placements.append(alloc)
    for stop in plan.stops:
        nodes.setdefault(stop.node_id, NodePlan([], [])).stops.append(stop)
    return nodes


def plan_fits_node(snapshot: Snapshot, plan: Plan, node_id: str) -> tuple[bool, str]:
    """Whether what the plan wants on one node still holds; the reason when not.

    Reads the whole plan each time: for all nodes of a large one take `plan_by_node` and `node_plan_fits`.
    """
    wanted = NodePlan(
        [alloc for alloc in plan.placements if alloc.node_id == node_id],
        [stop for stop in plan.stops if stop.node_id == node_id],
    )
    return node_plan_fits(snapshot.node(node_id), snapshot.allocs_by_node(node_id), wanted)


def node_plan_fits(
    node: Node | None, allocs: Iterable[Allocation], wanted: NodePlan
) -> tuple[bool, str]:
    """Whether `wanted` still holds on the node with these allocations; the reason when not.

    Stops always hold. Updates of allocations that the node already has do not need it to take new ones.
    """
    if not wanted.placements:
        return True, ""
    if node is None:
        return False, "node does not exist"
    there = [alloc for alloc in allocs if not client_terminal(alloc)]
    present = {alloc.id: alloc for alloc in there if not server_terminal(alloc)}
    leaving = {alloc.id: alloc for alloc in there if server_terminal(alloc)}
    refused = not_ready(node)
    if refused and any(alloc.id not in present for alloc in wanted.placements):
        return False, refused
    for stop in wanted.stops:
        if stop.desired_status != "run" and stop.alloc_id in present:
            leaving[stop.alloc_id] = present.pop(stop.alloc_id)
    new = [alloc for alloc in wanted.placements if alloc.id not in present]
    if not all(_devices_are_there(node, alloc) for alloc in new):
        return False, "device is not there"
    present.update({alloc.id: alloc for alloc in wanted.placements})
    result = allocs_fit(node, present.values())
    if not result.ok:
        return False, result.dimension
    held = taken_by_leaving(new, present.values(), leaving.values())
    return not held, held


def _devices_are_there(node: Node, alloc: Allocation) -> bool:
    """A device chosen from an older snapshot may have been removed or failed since then."""
    devices = usage(alloc).devices
    if not devices:
        return True
    there = {key for group in capacity(node).devices for key in group.keys}
    return all(key in there for key, _ in devices)
