"""Check whether allocations fit on a node by totaling CPU, memory, disk, cores, ports, and devices.

plan_fit.py checks whether a plan still fits the latest state.
"""

from collections.abc import Iterable, Mapping

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.lifecycle import TaskLifecycle
from nomadpy.models.jobs.resources import AllocatedResources
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.outside_load import Load, outside_load_of
from nomadpy.models.nodes.overuse import Overuse, overuse_of, total_of
from nomadpy.scheduler.capacity.cores import numa_nodes
from nomadpy.scheduler.capacity.devices import (
    WHOLE,
    DeviceGroup,
    DeviceKey,
    DeviceUse,
    device_groups,
    held,
)
from nomadpy.scheduler.capacity.devices import count as count_devices
from nomadpy.scheduler.capacity.numa import bus_nodes
from nomadpy.scheduler.capacity.ports import NodePorts

_NO_CORES: frozenset[int] = frozenset()


class Amount(msgspec.Struct, frozen=True):
    """An amount of resources: CPU in MHz, memory and disk in MiB, reserved core IDs, and devices.

    Amounts are summed for tasks before devices are assigned; a group's devices are added last.
    """

    cpu: int = 0
    memory_mb: int = 0
    disk_mb: int = 0
    cores: frozenset[int] = _NO_CORES
    devices: DeviceUse = ()

    def plus(self, other: Amount) -> Amount:
        """Return the sum, with the union of the cores."""
        return Amount(
            self.cpu + other.cpu,
            self.memory_mb + other.memory_mb,
            self.disk_mb + other.disk_mb,
            self.cores | other.cores,
        )

    def largest(self, other: Amount) -> Amount:
        """Return the per-dimension maximum, with the union of the cores."""
        return Amount(
            max(self.cpu, other.cpu),
            max(self.memory_mb, other.memory_mb),
            max(self.disk_mb, other.disk_mb),
            self.cores | other.cores,
        )


class Capacity(msgspec.Struct, frozen=True):
    """A node's allocatable resources: its total minus what it reserves for itself.

    `numa` gives each core's NUMA node. `unreserved` is the outside load plus the allocations' `overuse`. It affects only
    ranking, and the `offered` fields are what it leaves. `offered_share` covers CPU and memory.
    """

    cpu: int
    memory_mb: int
    disk_mb: int
    cores: frozenset[int]
    max_allocs: int
    mhz_per_core: int
    devices: tuple[DeviceGroup, ...] = ()
    numa: dict[int, int] = {}
    unreserved: Load | None = None
    overuse: Overuse = frozendict()
    offered_share: float = 1.0
    offered_cpu: int = 0
    offered_memory_mb: int = 0
    offered_disk_mb: int = 0


class FitResult(msgspec.Struct, frozen=True):
    """Either ok, or the first exhausted dimension. `used` is the total across the allocations."""

    ok: bool
    dimension: str
    used: Amount


def flatten(
    tasks: Mapping[str, Amount], lifecycles: Mapping[str, TaskLifecycle | None], disk_mb: int
) -> Amount:
    """Return the peak resources that a group's tasks use at the same time.

    Prestart tasks exit before the main tasks start, and poststop tasks start afterward, so only the largest of the
    three stages counts. Sidecars run alongside all of them.
    """
    sidecar = before = main = after = Amount()
    for name, amount in tasks.items():
        lifecycle = lifecycles.get(name)
        if lifecycle is None or lifecycle.hook == "poststart":
            main = main.plus(amount)
        elif lifecycle.hook == "poststop":
            after = after.plus(amount)
        elif lifecycle.sidecar:
            sidecar = sidecar.plus(amount)
        else:
            before = before.plus(amount)
    peak = before.largest(main).largest(after).plus(sidecar)
    return Amount(peak.cpu, peak.memory_mb, disk_mb, peak.cores)


def usage(alloc: Allocation) -> Amount:
    """Return the resources that an allocation uses on its node."""
    resources = alloc.allocated_resources
    return Amount() if resources is None else resources_used(resources)


def resources_used(resources: AllocatedResources) -> Amount:
    """Return the peak concurrent usage of the allocated resources."""
    tasks = {
        name: Amount(
            task.cpu.cpu_shares, task.memory.memory_mb, 0, frozenset(task.cpu.reserved_cores or ())
        )
        for name, task in (resources.tasks or {}).items()
    }
    devices = held((resources.tasks or {}).values())
    lifecycles = resources.task_lifecycles or {}
    if len(tasks) == 1 and not any(lifecycles.values()):
        (sole_task,) = tasks.values()
        return Amount(
            sole_task.cpu, sole_task.memory_mb, resources.shared.disk_mb, sole_task.cores, devices
        )
    peak = flatten(tasks, lifecycles, resources.shared.disk_mb)
    return msgspec.structs.replace(peak, devices=devices) if devices else peak


def capacity(node: Node) -> Capacity:
    """Return the node's allocatable resources."""
    total, reserved = node.node_resources, node.reserved_resources
    if total is None:
        return Capacity(0, 0, 0, _NO_CORES, node.node_max_allocs, 0)
    cpu, memory, disk = total.cpu.cpu_shares, total.memory.memory_mb, total.disk.disk_mb
    cores = frozenset(total.cpu.reservable_cpu_cores or ())
    total_cores = total.cpu.total_cpu_cores or len(cores)
    per_core = cpu // total_cores if total_cores else 0
    if reserved is not None:
        cpu -= reserved.cpu.cpu_shares
        memory -= reserved.memory.memory_mb
        disk -= reserved.disk.disk_mb
        cores -= frozenset(reserved.cpu.reserved_cpu_cores or ())
    numa = numa_nodes(node)
    overuse = overuse_of(node)
    load = outside_load_of(node)
    if overuse:
        load = total_of([load or Load(), *overuse.values()])
    return Capacity(
        cpu,
        memory,
        disk,
        cores,
        node.node_max_allocs,
        per_core,
        device_groups(total.devices, bus_nodes(node, numa)) if total.devices else (),
        numa,
        load,
        overuse,
        1.0 if load is None else _offered_share(load, cpu, memory),
        cpu if load is None else cpu - load.cpu,
        memory if load is None else memory - load.memory,
        disk if load is None else disk - load.disk,
    )


def _offered_share(load: Load, cpu: int, memory_mb: int) -> float:
    taken = min(1.0, load.cpu / max(cpu, 1)) + min(1.0, load.memory / max(memory_mb, 1))
    # Rounding lets similar nodes share their cached scores.
    return round(1 - taken / 2, 2)


def allocs_fit(node: Node, allocs: Iterable[Allocation]) -> FitResult:
    """Check whether all of `allocs` fit on the node together, ignoring terminal allocations."""
    allocatable = capacity(node)
    ports = NodePorts(node)
    cpu = memory = disk = count = 0
    cores: set[int] = set()
    devices: dict[DeviceKey, int] = {}
    problem = ""
    for alloc in allocs:
        if terminal(alloc):
            continue
        count += 1
        amount = usage(alloc)
        cpu += amount.cpu
        memory += amount.memory_mb
        disk += amount.disk_mb
        if amount.cores:
            if not cores.isdisjoint(amount.cores):
                problem = problem or "cores"
            cores |= amount.cores
        if amount.devices:
            count_devices(devices, amount.devices, 1)
            if any(devices[key] > WHOLE for key, _ in amount.devices):
                problem = problem or "device oversubscribed"
        problem = ports.add(alloc) or problem
    used = Amount(cpu, memory, disk, frozenset(cores))
    dimension = problem or first_shortage(allocatable, cpu, memory, disk, cores)
    if not dimension and allocatable.max_allocs and count > allocatable.max_allocs:
        dimension = "max allocations exceeded"
    return FitResult(not dimension, dimension, used)


def first_shortage(
    have: Capacity,
    cpu: int,
    memory_mb: int,
    disk_mb: int,
    cores: set[int] | frozenset[int] = _NO_CORES,
) -> str:
    """Return the first dimension in which the capacity is exceeded, or ""."""
    if cores and not have.cores >= cores:
        return "cores"
    if cpu > have.cpu:
        return "cpu"
    if memory_mb > have.memory_mb:
        return "memory"
    if disk_mb > have.disk_mb:
        return "disk"
    return ""
