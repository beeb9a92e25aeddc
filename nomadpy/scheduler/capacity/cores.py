"""Choose each task's reserved cores by ID and NUMA node.

Without NUMA affinity, the lowest free IDs are used. With `require`, all of a task's cores must come from one NUMA
node; with `prefer`, they do if possible. Among NUMA nodes with enough free cores, the one with the fewest is
chosen.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.node import Node

PREFER = "prefer"
REQUIRE = "require"


class CoreRequest(msgspec.Struct, frozen=True):
    """One task's core request. affinity: none | prefer | require."""

    task: str
    count: int
    affinity: str


def requests(tasks: Iterable[Task]) -> tuple[CoreRequest, ...]:
    """Return the core requests of a group's tasks."""
    return tuple(
        CoreRequest(
            task.name,
            task.resources.cores,
            task.resources.numa.affinity if task.resources.numa is not None else "none",
        )
        for task in tasks
        if task.resources is not None and task.resources.cores
    )


def numa_nodes(node: Node) -> dict[int, int]:
    """Return each core's NUMA node, or an empty dict if the node reports no topology."""
    resources = node.node_resources
    topology = resources.processors.topology if resources is not None else None
    return {core.id: core.node_id for core in (topology.cores if topology else None) or ()}


def assign(
    asked: Sequence[CoreRequest],
    free: Iterable[int],
    places: Mapping[int, int],
    pins: Mapping[str, int] | None = None,
) -> dict[str, list[int]] | None:
    """Return each task's cores in ascending order, or None if the requests cannot all be met.

    places: each core's NUMA node, which defaults to 0. pins: the required NUMA node of some tasks.
    """
    remaining = sorted(free)
    assigned: dict[str, list[int]] = {}
    pins = pins or {}
    # Tasks pinned to a NUMA node choose first, then those that need any single one, largest first. The rest take
    # what remains.
    order = sorted(
        asked,
        key=lambda request: (
            request.task not in pins,
            request.affinity != REQUIRE,
            request.affinity != PREFER,
            -request.count,
        ),
    )
    for request in order:
        cores = _cores(request, remaining, places, pins.get(request.task))
        if cores is None:
            return None
        reserved = set(cores)
        remaining = [core for core in remaining if core not in reserved]
        assigned[request.task] = cores
    return {request.task: assigned[request.task] for request in asked}


def count(taken: dict[int, int], cores: Iterable[int], by: int) -> None:
    """Add `by` (1 or -1) to each core's reference count."""
    for core in cores:
        remaining = taken.get(core, 0) + by
        if remaining:
            taken[core] = remaining
        else:
            taken.pop(core, None)


def _cores(
    request: CoreRequest, free: list[int], numa_node_of: Mapping[int, int], pin: int | None
) -> list[int] | None:
    if pin is not None:
        pinned_cores = [core for core in free if numa_node_of.get(core, 0) == pin]
        return pinned_cores[: request.count] if len(pinned_cores) >= request.count else None
    if request.affinity in (PREFER, REQUIRE):
        by_node: dict[int, list[int]] = {}
        for core in free:
            by_node.setdefault(numa_node_of.get(core, 0), []).append(core)
        fitting = [
            (len(cores), node) for node, cores in by_node.items() if len(cores) >= request.count
        ]
        if fitting:
            return by_node[min(fitting)[1]][: request.count]
        if request.affinity == REQUIRE:
            return None
    return free[: request.count] if len(free) >= request.count else None
