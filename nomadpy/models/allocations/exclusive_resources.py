"""Exclusive resources of a node: host ports, reserved cores, whole devices, volumes with a single writer."""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.host_volume import (
    SINGLE_WRITER,
    access_of,
    host_requests,
    index_of,
    source_of,
)

WHOLE_DEVICE = 1000
"""Thousandths of a device."""


def followed(alloc: Allocation) -> list[str]:
    """Return the IDs of the allocations that must exit first, because this one takes over their resources."""
    evicted = alloc.preempted_allocations or []
    return [alloc.previous_allocation, *evicted] if alloc.previous_allocation else [*evicted]


def holds_alone(alloc: Allocation) -> bool:
    """Whether the allocation holds ports, cores or devices, which resource totals do not capture."""
    resources = alloc.allocated_resources
    if resources is None:
        return False
    if resources.shared.ports or resources.shared.networks:
        return True
    return any(
        task.networks or task.cpu.reserved_cores or task.devices
        for task in (resources.tasks or {}).values()
    )


def ports_of(alloc: Allocation) -> list[tuple[str, int, str, bool]]:
    """Return the (address, port, label, may collide) of everything an allocation has bound."""
    resources = alloc.allocated_resources
    if resources is None:
        return []
    claimed: list[tuple[str, int, str, bool]] = []
    shared = resources.shared
    if shared.ports or shared.networks:
        lenient = {
            port.label
            for network in shared.networks or ()
            for port in network.reserved_ports or ()
            if port.ignore_collision
        }
        claimed.extend(
            (port.host_ip, port.value, port.label, port.label in lenient)
            for port in shared.ports or ()
        )
    for task in (resources.tasks or {}).values():
        for network in task.networks or ():
            for ports in (network.reserved_ports, network.dynamic_ports):
                claimed.extend(
                    (network.ip, port.value, port.label, port.ignore_collision)
                    for port in ports or ()
                )
    return claimed


def clash(one: Allocation, other: Allocation) -> str:
    """Return why two allocations cannot run on the same node concurrently, or ""."""
    if holds_alone(one) and holds_alone(other):
        exclusive = {(address, port) for address, port, _, shared in ports_of(one) if not shared}
        for address, port, _, shared in ports_of(other):
            if not shared and (address, port) in exclusive:
                return f"port {port}"
        cores = cores_of(one) & cores_of(other)
        if cores:
            return f"core {min(cores)}"
        devices = _devices(one)
        for name, share in _devices(other).items():
            if share + devices.get(name, 0) > max(share, WHOLE_DEVICE):
                return f"device {'/'.join(name)}"
    written = _exclusive_volumes(one) & _exclusive_volumes(other)
    return f"volume {min(written)[1]}" if written else ""


def cores_of(alloc: Allocation) -> set[int]:
    """Return the cores that the allocation's tasks have reserved."""
    tasks = (alloc.allocated_resources.tasks if alloc.allocated_resources else None) or {}
    return {core for task in tasks.values() for core in task.cpu.reserved_cores or ()}


def _devices(alloc: Allocation) -> dict[tuple[str, ...], int]:
    tasks = (alloc.allocated_resources.tasks if alloc.allocated_resources else None) or {}
    usage: dict[tuple[str, ...], int] = {}
    for task in tasks.values():
        for device in task.devices or ():
            for device_id in device.device_ids or ():
                name = (device.vendor, device.type, device.name, device_id)
                usage[name] = usage.get(name, 0) + (device.share or WHOLE_DEVICE)
    return usage


def _exclusive_volumes(alloc: Allocation) -> set[tuple[str, str]]:
    """Return the volumes that need exclusive write access."""
    index = index_of(alloc.name)
    return {
        (alloc.namespace, source_of(request, index))
        for request in host_requests(find_group(alloc.job, alloc.task_group))
        if not request.read_only and access_of(request) == SINGLE_WRITER
    }
