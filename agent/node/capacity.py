"""Keep a node's advertised CPU capacity at or above what is already allocated. Pure.

After an upgrade, the client may measure the CPU frequency differently, and an operator may reserve cores at any time.
If capacity dropped below the allocated amount, the node would count as overloaded, and older servers would reject
its in-place updates. Servers never allocate more than a node advertises, so this has no effect otherwise.
"""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import cores_of
from nomadpy.models.jobs.resources import AllocatedTaskResources
from nomadpy.models.nodes.node import Node, NodeReservedCpuResources
from nomadpy.models.nodes.outside_load import Load


def with_compute_for(node: Node, running: Iterable[Allocation]) -> Node:
    """Return the node with enough CPU for `running` plus its reservation. An operator's explicit value is kept."""
    resources = node.node_resources
    if resources is None or resources.processors.topology is None:
        return node
    if resources.processors.topology.override_total_compute:
        return node
    reserved = node.reserved_resources.cpu.cpu_shares if node.reserved_resources else 0
    missing = sum(map(held_mhz, running)) + reserved - resources.cpu.cpu_shares
    if missing <= 0:
        return node
    attributes = dict(node.attributes or {})
    for name in ("cpu.totalcompute", "cpu.usablecompute"):
        if name in attributes:
            attributes[name] = str(int(attributes[name]) + missing)
    cpu = msgspec.structs.replace(resources.cpu, cpu_shares=resources.cpu.cpu_shares + missing)
    return msgspec.structs.replace(
        node,
        attributes=attributes,
        node_resources=msgspec.structs.replace(resources, cpu=cpu),
    )


def without_host_cores(node: Node, running: Sequence[Allocation]) -> Node:
    """Withhold the cores that tasks may not use, and add their share of the CPU to the node's reservation.

    What `running` holds is withheld only after it exits.
    """
    resources, reserved = node.node_resources, node.reserved_resources
    if resources is None or reserved is None or resources.processors.topology is None:
        return node
    if resources.cpu.reservable_cpu_cores is None:
        return node
    present = {core.id for core in resources.processors.topology.cores or ()}
    host_cores = present.difference(resources.cpu.reservable_cpu_cores)
    if not host_cores:
        return node
    held = {core for alloc in running for core in cores_of(alloc)}
    share_mhz = resources.cpu.cpu_shares * len(host_cores) // len(present)
    free_mhz = resources.cpu.cpu_shares - reserved.cpu.cpu_shares - sum(map(held_mhz, running))
    withheld = NodeReservedCpuResources(
        cpu_shares=reserved.cpu.cpu_shares + max(0, min(share_mhz, free_mhz)),
        reserved_cpu_cores=sorted(host_cores - held) or None,
    )
    cpu = msgspec.structs.replace(
        resources.cpu, reservable_cpu_cores=sorted(present - (host_cores - held))
    )
    return msgspec.structs.replace(
        node,
        node_resources=msgspec.structs.replace(resources, cpu=cpu),
        reserved_resources=msgspec.structs.replace(reserved, cpu=withheld),
    )


def held_load(allocs: Iterable[Allocation]) -> Load:
    """Return what the allocations reserve together."""
    cpu = memory = disk = 0
    for alloc in allocs:
        cpu += held_mhz(alloc)
        memory += _peak(alloc, lambda task: task.memory.memory_mb)
        disk += alloc.allocated_resources.shared.disk_mb if alloc.allocated_resources else 0
    return Load(cpu, memory, disk)


def held_mhz(alloc: Allocation) -> int:
    """Return an allocation's peak CPU."""
    return _peak(alloc, lambda task: task.cpu.cpu_shares)


def _peak(alloc: Allocation, size: Callable[[AllocatedTaskResources], int]) -> int:
    """Prestart, main and poststop tasks run in separate phases."""
    resources = alloc.allocated_resources
    turns = {"prestart": 0, "": 0, "poststop": 0}
    sidecars = 0
    for name, task in ((resources.tasks if resources else None) or {}).items():
        lifecycle = ((resources.task_lifecycles if resources else None) or {}).get(name)
        hook = lifecycle.hook if lifecycle is not None else ""
        if hook == "prestart" and lifecycle is not None and lifecycle.sidecar:
            sidecars += size(task)
        else:
            turns[hook if hook in turns else ""] += size(task)
    return max(turns.values()) + sidecars
