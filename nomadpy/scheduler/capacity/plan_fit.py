"""Check whether a plan still fits on each node. The plan applier runs this against the latest state."""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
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
    """Split a plan by node, in order of appearance."""
    nodes: dict[str, NodePlan] = {}
    for alloc in plan.placements:
        node_plan = nodes.get(alloc.node_id)
        if node_plan is None:
            nodes[alloc.node_id] = NodePlan([alloc], [])
        else:
            node_plan.placements.append(alloc)
    for stop in plan.stops:
        nodes.setdefault(stop.node_id, NodePlan([], [])).stops.append(stop)
    return nodes


def plan_fits_node(snapshot: Snapshot, plan: Plan, node_id: str) -> tuple[bool, str]:
    """Return whether the plan still fits on one node, and the reason if it does not.

    Each call reads the whole plan. To check every node of a large plan, use `plan_by_node` and `node_plan_fits`.
    """
    node_plan = NodePlan(
        [alloc for alloc in plan.placements if alloc.node_id == node_id],
        [stop for stop in plan.stops if stop.node_id == node_id],
    )
    return node_plan_fits(snapshot.node(node_id), snapshot.allocs_by_node(node_id), node_plan)


def node_plan_fits(
    node: Node | None, allocs: Iterable[Allocation], wanted: NodePlan
) -> tuple[bool, str]:
    """Return whether `wanted` fits on the node with these allocations, and the reason if it does not.

    Stops always fit, and so do in-place updates that keep their resources, even on a node that has lost capacity.
    In-place updates do not require the node to accept new allocations.
    """
    if not wanted.placements:
        return True, ""
    if node is None:
        return False, "node does not exist"
    existing = [alloc for alloc in allocs if not client_terminal(alloc)]
    present = {alloc.id: alloc for alloc in existing if not server_terminal(alloc)}
    leaving = {alloc.id: alloc for alloc in existing if server_terminal(alloc)}
    rejection = not_ready(node)
    if rejection and any(alloc.id not in present for alloc in wanted.placements):
        return False, rejection
    for stop in wanted.stops:
        if stop.desired_status != "run" and stop.alloc_id in present:
            leaving[stop.alloc_id] = present.pop(stop.alloc_id)
    new = [alloc for alloc in wanted.placements if alloc.id not in present]
    if not new and all(_holds_the_same(present[alloc.id], alloc) for alloc in wanted.placements):
        return True, ""
    if not all(_devices_exist(node, alloc) for alloc in new):
        return False, "device is not there"
    present.update({alloc.id: alloc for alloc in wanted.placements})
    result = allocs_fit(node, present.values())
    if not result.ok:
        return False, result.dimension
    held = taken_by_leaving(new, present.values(), leaving.values())
    return not held, held


def _holds_the_same(before: Allocation, after: Allocation) -> bool:
    return usage(before) == usage(after) and ports_of(before) == ports_of(after)


def _devices_exist(node: Node, alloc: Allocation) -> bool:
    """A device chosen from an older snapshot may have been removed or failed since then."""
    devices = usage(alloc).devices
    if not devices:
        return True
    available = {key for group in capacity(node).devices for key in group.keys}
    return all(key in available for key, _ in devices)
