"""Decide which changes to the state mean that an instance is gone. Pure.

A job can register any address, so only the addresses and ports that the cluster assigned to it are reported.
Otherwise one namespace could reset another's connections.
"""

from collections.abc import Callable, Iterator

from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS
from nomadpy.feature_state.network.virtual_addresses import virtual_address
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls.departures import (
    ANY_PORT,
    BOOT_ATTRIBUTE,
    Departure,
    Destination,
    FailedService,
)
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.models.jobs.service import PASSING_STATUSES
from nomadpy.models.network.addresses import destination_of, is_host_local
from nomadpy.models.network.service_tags import RESET_TAG
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.models.nodes.proxy import PEER_ATTRIBUTE
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.reads import Reads
from nomadpy.state.tables.services import SILENT

_ENDED = ("complete", "failed")


def is_silent(node: Node | None) -> bool:
    """Whether the servers cannot reach a node's agent."""
    return node is not None and (node.status in SILENT or is_suspect(node))


def node_destinations(reads: Reads, node: Node) -> tuple[Destination, ...]:
    """Return where other nodes reach the instances that a node may be running."""
    allocs = [row for row in reads.allocs_by_node(node.id) if row.client_status not in _ENDED]
    destinations = [row for alloc in allocs for row in _destinations(reads, alloc)]
    host, _, port = (node.attributes or {}).get(PEER_ATTRIBUTE, "").rpartition(":")
    if allocs and port.isdecimal() and 0 < int(port[:6]) < 65536:
        destinations += _at(host.strip("[]"), int(port))
    return tuple(row for row in destinations if not row.is_local)


def _node_changed(reads: Reads, change: Change) -> Departure | None:
    """A host can return from a power cut before anyone misses it, and it has forgotten its connections."""
    before, after = change.before, change.after
    if after is None:
        return None
    boot_id = (before.attributes or {}).get(BOOT_ATTRIBUTE)
    if not boot_id or boot_id == (after.attributes or {}).get(BOOT_ATTRIBUTE, boot_id):
        return None
    destinations = node_destinations(reads, before)
    return Departure(node_id=after.id, reason="its host rebooted", destinations=destinations)


def _alloc_changed(reads: Reads, change: Change) -> Departure | None:
    before, alloc = change.before, change.after
    if alloc is None or before.client_status == alloc.client_status:
        return None
    # In the host's network, the kernel goes on delivering what a task wrote before it exited.
    if alloc.client_status in _ENDED and alloc.network_status and alloc.network_status.address:
        destinations = tuple(_destinations(reads, alloc))
        return Departure(node_id=alloc.node_id, reason="it ended", destinations=destinations)
    if alloc.client_status != "running" or not alloc.previous_allocation:
        return None
    lost = reads.alloc(alloc.previous_allocation)
    if lost is None or lost.client_status != "lost" or not is_silent(reads.node(lost.node_id)):
        return None
    destinations = tuple(_destinations(reads, lost))
    return Departure(
        node_id=lost.node_id, reason="it was replaced", destinations=destinations, may_respond=True
    )


def _endpoint_changed(_: Reads, change: Change) -> Departure | None:
    before, after = change.before, change.after
    if after is not None and after.alloc_id == before.alloc_id:
        return None
    destinations = (Destination(address=before.address),)
    return Departure(
        node_id=before.node_id, reason="its address was released", destinations=destinations
    )


def _service_changed(reads: Reads, change: Change) -> Departure | None:
    """A planned stop removes the registration instead, and its connections drain."""
    row = change.after
    if row is None or row.status != "failure" or change.before.status not in PASSING_STATUSES:
        return None
    alloc = reads.alloc(row.alloc_id)
    if alloc is None or not row.port or RESET_TAG not in (row.tags or ()):
        return None
    inner_ports = {(port.host_ip, port.value): _inner_port(port) for port in _ports(alloc)}
    port = inner_ports.get((row.address, row.port), row.port)
    address = virtual_address(reads, row.namespace, row.service_name)
    return Departure(
        node_id=alloc.node_id,
        reason="its check failed",
        destinations=tuple(_destinations(reads, alloc, port)),
        may_respond=True,
        service=FailedService(alloc_id=alloc.id, port=port, virtual_address=address),
    )


RULES: dict[str, Callable[[Reads, Change], Departure | None]] = {
    schema.NODES.name: _node_changed,
    schema.ALLOCS.name: _alloc_changed,
    ALLOC_ENDPOINTS.name: _endpoint_changed,
    schema.SERVICES.name: _service_changed,
}
"""By table. Each takes the state after an update or deletion, and is not called for an insertion."""


def _destinations(reads: Reads, alloc: Allocation, port: int = ANY_PORT) -> Iterator[Destination]:
    """port: select those that lead to this port of the tasks."""
    if endpoint := endpoint_of(reads, alloc.id):
        yield Destination(address=endpoint.address, port=port)
    elif port and alloc.network_status:
        yield from _at(alloc.network_status.address, port, is_local=True)
    for mapping in _ports(alloc):
        if mapping.value and port in (ANY_PORT, _inner_port(mapping)):
            yield from _at(mapping.host_ip, mapping.value)


def _at(host: str, port: int, *, is_local: bool = False) -> Iterator[Destination]:
    if "%" not in host and (address := destination_of(host)) is not None:
        yield Destination(address=str(address), port=port, is_local=is_local or is_host_local(host))


def _ports(alloc: Allocation) -> list[PortMapping]:
    resources = alloc.allocated_resources
    return (resources.shared.ports if resources else None) or []


def _inner_port(mapping: PortMapping) -> int:
    return mapping.to if mapping.to > 0 else mapping.value
