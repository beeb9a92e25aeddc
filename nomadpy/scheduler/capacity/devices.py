"""Match device requests against a node's devices, assign devices to tasks, and track their usage.

A task requests a device by type, vendor/type, or vendor/type/model. It can request whole devices or, as a nomadpy
extension, a share in thousandths. A whole device belongs to one task, and the shares of a device never exceed its
capacity.

Given a node's devices and their current usage, `has` checks a request and `assign` picks the device IDs. See fit.py
and node_table.py for totals across allocations, and gpu_aware.py for scoring.
"""

from collections.abc import Iterable, Mapping

import msgspec

from nomadpy.models.jobs.constraint import Affinity, Constraint
from nomadpy.models.jobs.resources import (
    NOMINAL_SHARE,
    AllocatedDeviceResource,
    AllocatedTaskResources,
    NUMAResource,
    RequestedDevice,
)
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.device_attributes import attribute_text
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceResource
from nomadpy.scheduler.operators import DISTINCT_HOSTS, DISTINCT_PROPERTY, amounts_hold

WHOLE = 1000
"""One whole device, in thousandths."""
MISSING = "missing devices"
EXHAUSTED = "devices: no devices match request"

DeviceKey = tuple[str, str, str, str]
"""Identifies a device on a node by vendor, type, model and ID."""
DeviceUse = tuple[tuple[DeviceKey, int], ...]
"""The thousandths in use on each device."""
Assignment = dict[str, list[AllocatedDeviceResource]]
"""The devices assigned to each task."""


class DeviceGroup(msgspec.Struct, frozen=True):
    """A node's devices of one model.

    keys: the healthy devices, in the node's order. nodes: each device's NUMA node, or -1 if unknown; empty if no
    request needs it.
    """

    vendor: str
    type: str
    name: str
    keys: tuple[DeviceKey, ...]
    facts: dict[str, str]
    nodes: tuple[int, ...] = ()


class DeviceRequest(msgspec.Struct, frozen=True):
    """One task's request for one kind of device.

    `milli` is the share of each device, in thousandths. `beside` is prefer or require if the devices should be on the
    same NUMA node as the task's cores (numa.py), and otherwise "".
    """

    task: str
    name: str
    count: int
    milli: int
    constraints: tuple[Constraint, ...] = ()
    affinities: tuple[Affinity, ...] = ()
    beside: str = ""


Chosen = list[tuple[DeviceRequest, DeviceGroup, list[DeviceKey]]]
"""The devices assigned to each request."""


def requests(tasks: Iterable[Task]) -> tuple[DeviceRequest, ...]:
    """Return the device requests of a group's tasks."""
    return tuple(
        _request(task.name, device, task.resources.numa)
        for task in tasks
        if task.resources is not None
        for device in task.resources.devices or ()
    )


def _request(task: str, device: RequestedDevice, numa: NUMAResource | None) -> DeviceRequest:
    linked = numa is not None and numa.affinity != "none" and device.name in (numa.devices or ())
    return DeviceRequest(
        task=task,
        beside=numa.affinity if numa is not None and linked else "",
        name=device.name,
        count=1 if device.count is None else device.count,
        milli=device.share or WHOLE,
        constraints=tuple(
            constraint
            for constraint in device.constraints or ()
            if constraint.operand not in (DISTINCT_HOSTS, DISTINCT_PROPERTY)
        ),
        affinities=tuple(device.affinities or ()),
    )


def device_groups(
    devices: Iterable[NodeDeviceResource] | None, buses: Mapping[str, int] | int | None = None
) -> tuple[DeviceGroup, ...]:
    """Group a node's devices by model. buses: each PCI bus's NUMA node by `bus_key`, or one NUMA node for all."""
    return tuple(
        DeviceGroup(
            resource.vendor,
            resource.type,
            resource.name,
            tuple(
                (resource.vendor, resource.type, resource.name, instance.id)
                for instance in resource.instances or ()
                if instance.healthy
            ),
            {name: attribute_text(value) for name, value in (resource.attributes or {}).items()},
            ()
            if buses is None
            else tuple(
                _numa_node(instance, buses)
                for instance in resource.instances or ()
                if instance.healthy
            ),
        )
        for resource in devices or ()
    )


def bus_key(bus_id: str) -> str:
    """Normalize a PCI bus ID, whose domain can have four digits, eight, or none."""
    domain, colon, rest = bus_id.strip().lower().partition(":")
    if ":" not in rest:
        return f"0:{domain}{colon}{rest}"
    return f"{domain.lstrip('0') or '0'}:{rest}"


def _numa_node(device: NodeDevice, buses: Mapping[str, int] | int) -> int:
    if isinstance(buses, int):
        return buses
    return buses.get(bus_key(device.locality.pci_bus_id), -1) if device.locality else -1


def accepts(request: DeviceRequest, group: DeviceGroup) -> bool:
    """Whether this device model matches the request, regardless of current usage."""
    requested = request.name.split("/", 2)
    name_parts = {
        1: [group.type],
        2: [group.vendor, group.type],
        3: [group.vendor, group.type, group.name],
    }[len(requested)]
    return requested == name_parts and all(
        _holds(constraint.operand, constraint.l_target, constraint.r_target, group)
        for constraint in request.constraints
    )


def has(asked: Iterable[DeviceRequest], groups: tuple[DeviceGroup, ...]) -> bool:
    """Whether the node could meet all requests if no devices were in use."""
    return _choose(tuple(asked), groups, {}, {}) is not None


def assign(
    asked: tuple[DeviceRequest, ...],
    groups: tuple[DeviceGroup, ...],
    taken: Mapping[DeviceKey, int],
    pins: Mapping[str, int] | None = None,
) -> Chosen | None:
    """Return the devices assigned to each request, or None if any request cannot be met.

    pins: the NUMA node for tasks whose requests set `beside`, which is ignored without a pin.

    Among matching models, this prefers the highest affinity, then the model that leaves later requests their
    preferred devices, then the node's order. Within a model, it takes the first free devices. For a share, it takes
    the fullest device that fits, so that the others stay whole. A nominal share says nothing about what fits, so it
    takes the emptiest.
    """
    return _choose(asked, groups, taken, pins or {})


def _choose(
    requested: tuple[DeviceRequest, ...],
    groups: tuple[DeviceGroup, ...],
    in_use: Mapping[DeviceKey, int],
    pins: Mapping[str, int],
) -> Chosen | None:
    """Satisfy the requests in order, backtracking to an earlier request's next model when one fails."""
    if not requested:
        return []
    request, *rest = requested
    fitting = [group for group in groups if accepts(request, group)]
    if request.affinities and len(fitting) > 1:
        fitting.sort(key=lambda group: -_affinity(request, group))
    # If no later request has affinities, the first solution is as good as any.
    has_later_affinities = any(later_request.affinities for later_request in rest)
    best: Chosen | None = None
    best_affinities: list[float] = []
    for group in fitting:
        if best is not None and _affinity(request, group) < best_affinities[0]:
            break
        keys = _pick(request, group, in_use, pins.get(request.task) if request.beside else None)
        if keys is None:
            continue
        after = dict(in_use)
        for key in keys:
            after[key] = after.get(key, 0) + request.milli
        others = _choose(tuple(rest), groups, after, pins)
        if others is None:
            continue
        solution = [(request, group, keys), *others]
        if not has_later_affinities:
            return solution
        affinities = [
            _affinity(chosen_request, chosen_group) for chosen_request, chosen_group, _ in solution
        ]
        if best is None or affinities > best_affinities:
            best, best_affinities = solution, affinities
    return best


def _pick(
    request: DeviceRequest, group: DeviceGroup, in_use: Mapping[DeviceKey, int], pin: int | None
) -> list[DeviceKey] | None:
    keys = group.keys
    if pin is not None:
        keys = tuple(key for key, node in zip(keys, group.nodes, strict=False) if node == pin)
    if request.milli == WHOLE:
        free = [key for key in keys if not in_use.get(key)]
        return free[: request.count] if len(free) >= request.count else None
    remaining = [
        (WHOLE - in_use.get(key, 0), position)
        for position, key in enumerate(keys)
        if WHOLE - in_use.get(key, 0) >= request.milli
    ]
    if len(remaining) < request.count:
        return None
    remaining.sort(key=lambda pair: pair[0], reverse=request.milli == NOMINAL_SHARE)
    return [keys[position] for _, position in remaining[: request.count]]


def granted(
    chosen: Chosen,
) -> Assignment:
    """Convert the chosen devices to the form stored in allocations."""
    assignment: Assignment = {}
    for request, group, keys in chosen:
        assignment.setdefault(request.task, []).append(
            AllocatedDeviceResource(
                vendor=group.vendor,
                type=group.type,
                name=group.name,
                device_ids=[key[3] for key in keys],
                share=0 if request.milli == WHOLE else request.milli,
            )
        )
    return assignment


def affinity_score(
    chosen: Chosen,
) -> float:
    """Return the weighted share of matching device affinities, from -1 to 1, or 0 if there are none."""
    total = sum(
        abs(_weight(affinity)) for request, _, _ in chosen for affinity in request.affinities
    )
    if not total:
        return 0.0
    return sum(_affinity(request, group) for request, group, _ in chosen) / total


def held(tasks: Iterable[AllocatedTaskResources]) -> DeviceUse:
    """Return the devices that the tasks of an allocation hold."""
    return tuple(
        ((device.vendor, device.type, device.name, device_id), device.share or WHOLE)
        for task in tasks
        for device in task.devices or ()
        for device_id in device.device_ids or ()
    )


def devices_full(
    groups: tuple[DeviceGroup, ...], taken: Mapping[DeviceKey, int], milli: int
) -> float:
    """Return the node's device utilization, from 0 to 1, after adding `milli` thousandths."""
    if not (taken or milli):
        return 0.0
    total = sum(len(group.keys) for group in groups) * WHOLE
    return min(1.0, (sum(taken.values()) + milli) / total) if total else 0.0


def count(taken: dict[DeviceKey, int], use: DeviceUse, by: int) -> None:
    """Add `use` to `taken` (by=1), or subtract it (by=-1)."""
    for key, milli in use:
        remaining = taken.get(key, 0) + by * milli
        if remaining:
            taken[key] = remaining
        else:
            taken.pop(key, None)


def _affinity(request: DeviceRequest, group: DeviceGroup) -> float:
    return sum(
        _weight(affinity)
        for affinity in request.affinities
        if _holds(affinity.operand, affinity.l_target, affinity.r_target, group)
    )


def _weight(affinity: Affinity) -> int:
    return 50 if affinity.weight is None else affinity.weight


def _holds(operator: str, left: str, right: str, group: DeviceGroup) -> bool:
    return amounts_hold(operator or "=", _resolve(left, group), _resolve(right, group))


def _resolve(target: str, group: DeviceGroup) -> str | None:
    """Resolve a target on a device: a literal as is, or `${device...}` by lookup. Returns None if it is missing."""
    if not target.startswith("${"):
        return target
    name = target.removeprefix("${").removesuffix("}")
    if name.startswith("device.attr."):
        return group.facts.get(name.removeprefix("device.attr."))
    known = {
        "device.vendor": group.vendor,
        "device.type": group.type,
        "device.model": group.name,
        "device.ids": ",".join(key[3] for key in group.keys),
    }
    return known.get(name)
