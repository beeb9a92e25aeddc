"""Trace a registration back to its `service` block, and keep proxies away from ports that its allocation does not own."""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.jobs.service import Service, ServiceRegistration
from nomadpy.models.nodes.host_ports import (
    DEFAULT_AGENT_PORTS,
    ON_DEMAND,
    agent_ports,
)
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state.claim_index import LISTENER, PROXY_PORT, ClaimKey
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOBS
from nomadpy.state.tables.alloc_endpoints import endpoint_of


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
    origins = [key for key, _ in _origins(alloc, row_id, name)]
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


def at_own_port(
    reads: Reads, row: ServiceRegistration, *, meshed: bool
) -> ServiceRegistration | None:
    """Return the registration as a proxy must use it, or None if it would lead to another workload or the agent."""
    alloc = undeclared_host_port(reads, row)
    if alloc is None:
        return row
    origins = _origins(alloc, row.id, row.service_name)
    if origins and all(block.address for _, block in origins):
        # The job describes something other than its tasks. Routes cannot use such a block.
        return row
    if not has_own_network(find_group(alloc.job, alloc.task_group)):
        return None if _is_taken(reads, row) else row
    if meshed:
        # The node's proxy connects from inside the allocation's network.
        return row
    network = endpoint_of(reads, alloc.id) or alloc.network_status
    return replace(row, address=network.address) if network and network.address else None


def _is_taken(reads: Reads, row: ServiceRegistration) -> bool:
    node = reads.node(row.node_id)
    claims: list[ClaimKey] = [(PROXY_PORT, row.port)]
    for held in (agent_ports(node) if node else ()) or DEFAULT_AGENT_PORTS:
        if held.port == row.port and held.covers(row.address):
            if held.use not in ON_DEMAND:
                return True
            claims.append((LISTENER, held.use))
    return any(any(reads.rows(JOBS).members("claims", claim)) for claim in claims) or any(
        port == row.port
        for other in reads.allocs_by_node(row.node_id)
        if other.id != row.alloc_id and other.client_status not in CLIENT_TERMINAL
        for _, port, *_ in ports_of(other)
    )


def _origins(alloc: Allocation, row_id: str, name: str) -> list[tuple[BlockKey, Service]]:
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
