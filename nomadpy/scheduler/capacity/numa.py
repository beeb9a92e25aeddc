"""Choose a task's cores and devices from one NUMA node when `resources.numa.devices` is set.

With `require`, the listed devices and all of the task's cores must come from one NUMA node. With `prefer`, they do
if possible; otherwise, they are chosen as if the setting were absent.
"""

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence

from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.capacity import cores, devices
from nomadpy.scheduler.capacity.cores import PREFER, CoreRequest
from nomadpy.scheduler.capacity.devices import Chosen, DeviceGroup, DeviceKey, DeviceRequest

APART = "devices: none beside free cores"

_MAX_TRIALS = 4096
"""Caps the search, because many tasks and many NUMA nodes produce too many combinations."""

_Pins = dict[str, int]
"""The required NUMA node of each task. Other tasks can use any."""


def bus_nodes(node: Node, places: Mapping[int, int]) -> Mapping[str, int] | int:
    """Return each PCI bus ID's NUMA node, or a single number if the host has only one NUMA node.

    places: each core's NUMA node.
    """
    resources = node.node_resources
    topology = resources.processors.topology if resources is not None else None
    numa_ids = set((topology.nodes if topology else None) or ()) or set(places.values())
    if len(numa_ids) < 2:
        return min(numa_ids, default=0)
    node_by_bus = (topology.bus_associativity if topology else None) or {}
    return {devices.bus_key(bus): number for bus, number in node_by_bus.items()}


def assign(
    asked_cores: Sequence[CoreRequest],
    asked_devices: tuple[DeviceRequest, ...],
    *,
    free: Collection[int],
    places: Mapping[int, int],
    groups: tuple[DeviceGroup, ...],
    taken: Mapping[DeviceKey, int],
) -> tuple[dict[str, list[int]], Chosen] | None:
    """Return each task's cores and devices, or None if the requests cannot all be met.

    free: the unreserved cores. places: each core's NUMA node, which defaults to 0. As in cores.py, the NUMA node with
    the fewest free cores that still fits is chosen.
    """

    def attempt(
        requested: Sequence[CoreRequest], on: tuple[DeviceRequest, ...], pins: _Pins
    ) -> tuple[dict[str, list[int]], Chosen] | None:
        assigned_cores = cores.assign(requested, free, places, pins)
        if assigned_cores is None:
            return None
        # Pinned tasks choose first, but the result keeps the input order.
        order = sorted(
            range(len(on)),
            key=lambda position: not (on[position].beside and on[position].task in pins),
        )
        chosen = devices.assign(tuple(on[position] for position in order), groups, taken, pins)
        if chosen is None:
            return None
        placed = dict(zip(order, chosen, strict=True))
        return assigned_cores, [placed[position] for position in range(len(on))]

    linked = {request.task: request.beside for request in asked_devices if request.beside}
    free_counts = {number: 0 for group in groups for number in group.nodes if number >= 0}
    for core in free:
        number = places.get(core, 0)
        free_counts[number] = free_counts.get(number, 0) + 1
    order = sorted(free_counts, key=lambda number: (free_counts[number], number))
    choices: list[list[int | None]] = []
    for task, affinity in linked.items():
        task_cores = [request for request in asked_cores if request.task == task]
        task_devices = tuple(request for request in asked_devices if request.task == task)
        # A request that does not fit on an empty node cannot fit alongside other tasks.
        feasible_nodes: list[int | None] = [
            number for number in order if attempt(task_cores, task_devices, {task: number})
        ]
        if affinity == PREFER:
            feasible_nodes.append(None)
        if not feasible_nodes:
            return None
        choices.append(feasible_nodes)
    for pins in _pins(list(linked), choices):
        assignment = attempt(asked_cores, asked_devices, pins)
        if assignment is not None:
            return assignment
    return None


def _pins(tasks: Sequence[str], choices: Sequence[Sequence[int | None]]) -> Iterator[_Pins]:
    """Yield every assignment of tasks to NUMA nodes, starting with those that leave the fewest unassigned."""
    combinations = list(itertools.islice(itertools.product(*choices), _MAX_TRIALS))
    unassigned = tuple(None for _ in tasks)
    if len(combinations) == _MAX_TRIALS and all(None in choice for choice in choices):
        combinations.append(unassigned)
    for combination in sorted(combinations, key=lambda candidate: candidate.count(None)):
        yield {
            task: number
            for task, number in zip(tasks, combination, strict=True)
            if number is not None
        }
