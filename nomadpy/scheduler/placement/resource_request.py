"""The resources that a task group requests, and what an allocation is granted on a node."""

from typing import Protocol

import msgspec

from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedSharedResources,
    AllocatedTaskResources,
    NetworkResource,
    Resources,
)
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.capacity import cores, devices, numa
from nomadpy.scheduler.capacity.devices import DeviceKey
from nomadpy.scheduler.capacity.errors import GrantError
from nomadpy.scheduler.capacity.fit import Amount, Capacity, first_shortage, flatten, resources_used
from nomadpy.scheduler.placement.cluster import NodeState


class Grant(msgspec.Struct, frozen=True):
    """An allocation's resources: the allocated resources, their three legacy summaries, and the total."""

    allocated: AllocatedResources
    total: Resources
    tasks: dict[str, Resources]
    shared: Resources
    amount: Amount


class NodeUse(Protocol):
    """A node and its usage: either a node table row or the node's state during a pass."""

    @property
    def node(self) -> Node:
        """The node itself."""
        ...

    @property
    def have(self) -> Capacity:
        """The node's allocatable resources."""
        ...

    @property
    def cpu(self) -> int:
        """The allocated CPU, in MHz."""
        ...

    @property
    def memory_mb(self) -> int:
        """The allocated memory, in MiB."""
        ...

    @property
    def disk_mb(self) -> int:
        """The allocated disk, in MiB."""
        ...

    @property
    def count(self) -> int:
        """The number of allocations."""
        ...

    @property
    def cores(self) -> dict[int, int]:
        """The number of allocations that hold each core."""
        ...

    @property
    def devices(self) -> dict[DeviceKey, int]:
        """The thousandths in use on each device."""
        ...


class GroupAsk:
    """One group's resource request. If it has no ports, cores, or devices, all of its allocations share one Grant."""

    def __init__(self, group: TaskGroup, *, oversubscribe: bool) -> None:
        self._tasks = group.tasks or []
        self._network = next(iter(group.networks or ()), None)
        self._disk_mb = group.ephemeral_disk.size_mb if group.ephemeral_disk else 0
        self._oversubscribe = oversubscribe
        self._lifecycles = {task.name: task.lifecycle for task in self._tasks}
        self.cores = cores.requests(self._tasks)
        self.devices = devices.requests(self._tasks)
        self._numa_linked = any(request.beside for request in self.devices)
        self.prefers_devices = any(request.affinities for request in self.devices)
        # Without reserved cores, the request is the same on every node.
        self.fixed_amount = None if self.cores else self._amount(0)
        # Requests with equal signatures use the same resources on every node.
        amount = self._amount(1)
        self.signature = (
            amount.cpu,
            amount.memory_mb,
            amount.disk_mb,
            self.cores,
            self.cores and [(task.lifecycle, task.resources) for task in self._tasks],
            self.devices,
        )
        individual = (
            self._network
            or self.cores
            or self.devices
            or any(task.resources and task.resources.networks for task in self._tasks)
        )
        self.shared_grant = None if individual else self._build(None, {}, {})

    def amount(self, have: Capacity) -> Amount:
        """Return the group's usage on a node. A reserved core counts as the node's MHz per core."""
        return self.fixed_amount or self._amount(have.mhz_per_core)

    def shortage(self, use: NodeUse) -> str:
        """Return the first exhausted dimension, or "". Ports are not checked."""
        allocatable, amount = use.have, self.amount(use.have)
        if self.cores and self._free_cores(use) is None:
            return "cores"
        if allocatable.max_allocs and use.count >= allocatable.max_allocs:
            return "max allocations exceeded"
        shortage = first_shortage(
            allocatable,
            use.cpu + amount.cpu,
            use.memory_mb + amount.memory_mb,
            use.disk_mb + amount.disk_mb,
        )
        if not shortage and self.devices:
            if devices.assign(self.devices, use.have.devices, use.devices) is None:
                return devices.EXHAUSTED
            if self._numa_linked and self._assign_by_numa(use) is None:
                return numa.APART
        return shortage

    def free_devices(self, use: NodeUse) -> devices.Chosen | None:
        """Return the devices that one more allocation would be given, None when there are not enough."""
        if self._numa_linked:
            assignment = self._assign_by_numa(use)
            return None if assignment is None else assignment[1]
        return devices.assign(self.devices, use.have.devices, use.devices)

    def _assign_by_numa(self, use: NodeUse) -> tuple[dict[str, list[int]], devices.Chosen] | None:
        """Assign cores and devices to tasks that need both on the same NUMA node."""
        return numa.assign(
            self.cores,
            self.devices,
            free=use.have.cores - use.cores.keys(),
            places=use.have.numa,
            groups=use.have.devices,
            taken=use.devices,
        )

    def device_affinity(self, use: NodeUse) -> float:
        """Return the affinity score of the devices that the node would assign, from -1 to 1."""
        chosen = self.free_devices(use) if self.prefers_devices else None
        return devices.affinity_score(chosen) if chosen else 0.0

    def _free_cores(self, use: NodeUse) -> dict[str, list[int]] | None:
        return cores.assign(self.cores, use.have.cores - use.cores.keys(), use.have.numa)

    def grant(self, state: NodeState, entropy: Entropy) -> Grant:
        """Reserve ports, cores and devices for one allocation. Raises GrantError without reserving any."""
        if self.shared_grant is not None:
            return self.shared_grant
        own_cores, chosen = self._cores_and_devices(state)
        shared = AllocatedSharedResources(disk_mb=self._disk_mb)
        networks: dict[str, list[NetworkResource]] = {}
        try:
            if self._network is not None:
                offer = state.ports().assign_group(self._network, entropy)
                shared = AllocatedSharedResources(
                    disk_mb=self._disk_mb, networks=[offer.network], ports=offer.ports or None
                )
            for task in self._tasks:
                requested = task.resources.networks if task.resources else None
                if requested:
                    networks[task.name] = [
                        state.ports().assign_task(network, entropy) for network in requested
                    ]
        except GrantError:
            state.forget_ports()
            raise
        return self._build(
            shared, networks, own_cores, state.have.mhz_per_core, devices.granted(chosen)
        )

    def _cores_and_devices(self, state: NodeState) -> tuple[dict[str, list[int]], devices.Chosen]:
        if self._numa_linked:
            assignment = self._assign_by_numa(state)
            if assignment is None:
                raise GrantError(numa.APART)
            return assignment
        own_cores = self._free_cores(state) if self.cores else {}
        chosen = self.free_devices(state) if self.devices else []
        if own_cores is None:
            raise GrantError("cores")
        if chosen is None:
            raise GrantError(devices.EXHAUSTED)
        return own_cores, chosen

    def regrant(self, allocated: AllocatedResources) -> Grant:
        """Return the grant for an in-place update, which keeps the allocation's ports, devices and cores."""
        before = allocated.tasks or {}
        networks = {name: task.networks for name, task in before.items() if task.networks}
        own_cores = {
            name: task.cpu.reserved_cores
            for name, task in before.items()
            if task.cpu.reserved_cores
        }
        shared = AllocatedSharedResources(
            disk_mb=self._disk_mb, networks=allocated.shared.networks, ports=allocated.shared.ports
        )
        held = next((task.cpu for task in before.values() if task.cpu.reserved_cores), None)
        per_core = (
            held.cpu_shares // len(held.reserved_cores) if held and held.reserved_cores else 0
        )
        own_devices = {name: task.devices for name, task in before.items() if task.devices}
        return self._build(shared, networks, own_cores, per_core, own_devices)

    def _amount(self, mhz_per_core: int) -> Amount:
        tasks = {
            task.name: Amount(_cpu(task.resources, mhz_per_core), task.resources.memory_mb)
            for task in self._tasks
            if task.resources is not None
        }
        return flatten(tasks, self._lifecycles, self._disk_mb)

    def _build(
        self,
        shared: AllocatedSharedResources | None,
        networks: dict[str, list[NetworkResource]],
        own_cores: dict[str, list[int]],
        mhz_per_core: int = 0,
        own_devices: devices.Assignment | None = None,
    ) -> Grant:
        shared = shared or AllocatedSharedResources(disk_mb=self._disk_mb)
        allocated_tasks: dict[str, AllocatedTaskResources] = {}
        task_resources: dict[str, Resources] = {}
        total_networks = list(shared.networks or ())
        cpu = memory = memory_max = 0
        for task in self._tasks:
            requested = task.resources or Resources()
            task_networks = networks.get(task.name)
            granted = AllocatedTaskResources(
                cpu=AllocatedCpuResources(
                    cpu_shares=_cpu(requested, mhz_per_core),
                    reserved_cores=own_cores.get(task.name),
                ),
                memory=AllocatedMemoryResources(
                    memory_mb=requested.memory_mb,
                    memory_max_mb=requested.memory_max_mb if self._oversubscribe else 0,
                ),
                networks=task_networks,
                devices=(own_devices or {}).get(task.name),
            )
            allocated_tasks[task.name] = granted
            task_resources[task.name] = _task_summary(task, granted)
            total_networks.extend(task_networks or ())
            cpu += granted.cpu.cpu_shares
            memory += granted.memory.memory_mb
            # A limit of -1 means unlimited, and must not be summed.
            memory_max += max(granted.memory.memory_max_mb, granted.memory.memory_mb)
        allocated = AllocatedResources(
            tasks=allocated_tasks, shared=shared, task_lifecycles=self._lifecycles
        )
        return Grant(
            allocated=allocated,
            total=Resources(
                cpu=cpu,
                memory_mb=memory,
                memory_max_mb=memory_max,
                disk_mb=self._disk_mb,
                networks=total_networks or None,
            ),
            tasks=task_resources,
            shared=Resources(disk_mb=self._disk_mb, networks=shared.networks),
            amount=resources_used(allocated),
        )


def _cpu(requested: Resources, mhz_per_core: int) -> int:
    return requested.cores * mhz_per_core if requested.cores else requested.cpu


def _task_summary(task: Task, allocated: AllocatedTaskResources) -> Resources:
    return Resources(
        cpu=allocated.cpu.cpu_shares,
        cores=len(allocated.cpu.reserved_cores or ()),
        memory_mb=allocated.memory.memory_mb,
        memory_max_mb=allocated.memory.memory_max_mb,
        networks=allocated.networks,
        devices=task.resources.devices if task.resources else None,
    )
