"""Check whether a node accepts new allocations, based on its status, eligibility, drain, and resource pressure."""

from nomadpy.models.nodes.node import Node, pressure_of


def ready_for_placements(node: Node) -> bool:
    """Whether the node accepts new allocations."""
    return (
        node.status == "ready"
        and node.scheduling_eligibility != "ineligible"
        and not draining(node)
        and not pressure_of(node)
    )


def draining(node: Node) -> bool:
    return node.drain or node.drain_strategy is not None


def not_ready(node: Node) -> str:
    """Return why the node does not accept new allocations, or ""."""
    if node.status != "ready":
        return "node is not ready for placements"
    if draining(node):
        return "node is draining"
    if node.scheduling_eligibility == "ineligible":
        return "node is not eligible"
    if pressure := pressure_of(node):
        return f"node is under pressure: {pressure}"
    return ""
