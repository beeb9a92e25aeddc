"""Trace a registration back to its `service` block, and to the ports that its allocation owns."""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.jobs.service import Service, ServiceRegistration
from nomadpy.state.reads import Reads


class BlockKey(NamedTuple):
    """Distinguishes a group's blocks that share a service name. task: "" for the group's own. port: as written."""

    task: str
    port: str


def service_blocks(group: TaskGroup | None) -> Iterator[tuple[BlockKey, Service]]:
    """Yield the blocks of a group and its tasks."""
    if group is not None:
        yield from ((BlockKey("", block.port_label), block) for block in group.services or ())
        for task in group.tasks or ():
            yield from (
                (BlockKey(task.name, block.port_label), block) for block in task.services or ()
            )


def is_declared_by(alloc: Allocation, row_id: str, name: str, keys: Collection[BlockKey]) -> bool:
    """Return whether a registration certainly comes from one of these blocks."""
    origins = [key for key, _ in origins_of(alloc, row_id, name)]
    return bool(origins) and all(key in keys for key in origins)


def has_own_network(group: TaskGroup | None) -> bool:
    """Return whether a group's tasks listen in a network namespace of their own."""
    networks = (group.networks if group is not None else None) or ()
    return any(network.mode not in ("", "host") for network in networks)


def undeclared_host_port(reads: Reads, row: ServiceRegistration) -> Allocation | None:
    """Return the allocation if it registered a port of its node that the scheduler did not assign to it."""
    alloc = reads.alloc(row.alloc_id) if row.alloc_id else None
    assigned = [(address, port) for address, port, *_ in ports_of(alloc)] if alloc else []
    if alloc is None or (row.address, row.port) in assigned:
        return None
    node = reads.node(row.node_id)
    addresses = [address for address, _ in assigned]
    addresses.append((node.attributes or {}).get("unique.network.ip-address", "") if node else "")
    return alloc if row.address in addresses else None


def origins_of(alloc: Allocation, row_id: str, name: str) -> list[tuple[BlockKey, Service]]:
    """Return the blocks that may have produced a registration. Only clients know the values of variables."""
    blocks = service_blocks(find_group(alloc.job, alloc.task_group))
    matching = [(key, block) for key, block in blocks if block.name == name or "${" in block.name]
    if len(matching) <= 1:
        return matching

    def prefix(key: BlockKey) -> str:
        return f"_nomad-task-{alloc.id}-{key.task or f'group-{alloc.task_group}'}-{name}-"

    return (
        [(key, block) for key, block in matching if row_id == prefix(key) + key.port]
        or [
            (key, block)
            for key, block in matching
            if "${" in key.port and row_id.startswith(prefix(key))
        ]
        or matching
    )
