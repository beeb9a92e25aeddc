"""Track the ports, cores, and devices that stopping allocations still hold.

They stay in use until the client reports that the allocation has exited. Only a successor in the same plan can be
assigned them earlier, and the client delays starting it until then (`Allocation.previous_allocation` and
`preempted_allocations` list the allocations it waits for).
"""

from collections.abc import Collection, Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import followed, holds_alone, ports_of
from nomadpy.scheduler.capacity.devices import WHOLE, DeviceKey, DeviceUse
from nomadpy.scheduler.capacity.devices import count as count_devices
from nomadpy.scheduler.capacity.fit import usage


def beyond(use: DeviceUse, successor: dict[DeviceKey, int]) -> DeviceUse:
    """Return the part of `use` that the successor does not take over, and subtract the rest from `successor`.

    The two never run at the same time, so each device counts with the larger of their shares.
    """
    remaining: list[tuple[DeviceKey, int]] = []
    for key, milli in use:
        inherited = min(milli, successor.get(key, 0))
        if inherited:
            successor[key] -= inherited
        if milli > inherited:
            remaining.append((key, milli - inherited))
    return tuple(remaining)


def taken_by_leaving(
    new: Collection[Allocation], live: Iterable[Allocation], leaving: Iterable[Allocation]
) -> str:
    """Return a resource that a new allocation needs and a stopping one still holds, or "".

    live: the allocations that the node should run, including new ones. leaving: those that have not exited yet.
    """
    holders = [alloc for alloc in leaving if holds_alone(alloc)]
    if not holders:
        return ""
    follows = {alloc_id: alloc for alloc in new for alloc_id in followed(alloc)}
    passed = {alloc.id: dict(usage(alloc).devices) for alloc in follows.values()}
    ports: dict[tuple[str, int], set[str]] = {}
    cores: dict[int, set[str]] = {}
    devices: dict[DeviceKey, int] = {}
    devices_by_alloc: dict[str, dict[DeviceKey, int]] = {}
    for alloc in holders:
        successor = follows.get(alloc.id)
        successor_id = successor.id if successor is not None else ""
        for address, port, _, _ in ports_of(alloc):
            ports.setdefault((address, port), set()).add(successor_id)
        amount = usage(alloc)
        for core in amount.cores:
            cores.setdefault(core, set()).add(successor_id)
        remaining = beyond(amount.devices, passed.get(successor_id, {}))
        count_devices(devices, remaining, 1)
        count_devices(devices_by_alloc.setdefault(successor_id, {}), remaining, 1)
    if devices:
        for alloc in live:
            count_devices(devices, usage(alloc).devices, 1)
    for alloc in new:
        for address, port, label, shared in ports_of(alloc):
            if not shared and ports.get((address, port), {alloc.id}) - {alloc.id}:
                return f"network: reserved port collision {label}={port}"
        amount = usage(alloc)
        if any(cores.get(core, {alloc.id}) - {alloc.id} for core in amount.cores):
            return "cores"
        alloc_devices = devices_by_alloc.get(alloc.id, {})
        if any(
            devices.get(key, 0) - alloc_devices.get(key, 0) > WHOLE for key, _ in amount.devices
        ):
            return "device oversubscribed"
    return ""
