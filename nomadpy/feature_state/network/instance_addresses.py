"""Decide from where a registered address reaches its instance.

Every node's local bridge has the same subnet, so on another node such an address leads to a different task.
"""

from msgspec.structs import replace

from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.node_subnets import contains, node_subnet
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import TaskGroup, all_services, find_group
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.addresses import destination_of, is_host_local, is_public
from nomadpy.models.network.overlay import NAT_ATTRIBUTE, TUNNELED_PORTS_ATTRIBUTE, gateway_of
from nomadpy.models.nodes.host_ports import port_range
from nomadpy.models.nodes.proxy import ProxiedInstance, Scope
from nomadpy.state.reads import Reads

_LOOPBACK = "127.0.0.0/8"


def for_dns(reads: Reads, row: ServiceRegistration, instance: ProxiedInstance) -> ProxiedInstance:
    """Return the instance with its scope. An address record has no port, so a mapped port cannot stand in for it."""
    scope = scope_of(reads, row)
    return replace(instance, scope=scope, node_id=row.node_id) if scope else instance


def for_proxy(reads: Reads, row: ServiceRegistration, instance: ProxiedInstance) -> ProxiedInstance:
    """Return the instance with its scope, or at its mapped host port if the address is valid only on its own node."""
    scope, alloc = scope_of(reads, row), reads.alloc(row.alloc_id)
    if alloc is None:
        return instance
    nat_address = _attribute(reads, row, NAT_ATTRIBUTE)
    if not scope:
        is_exposed = row.address == _node_address(reads, row) and (
            nat_address or is_public(row.address)
        )
        return _through_tunnel(reads, alloc, instance, nat_address) if is_exposed else instance
    mapping = next(
        (
            mapping
            for mapping in _ports(alloc)
            if (mapping.to if mapping.to > 0 else mapping.value) == row.port
            and mapping.host_ip
            and not contains(_LOOPBACK, mapping.host_ip)
        ),
        None,
    )
    if mapping is None:
        return replace(instance, scope=scope)
    if nat_address and mapping.host_ip == _node_address(reads, row):
        return replace(instance, scope=scope, host_address=nat_address, host_port=mapping.value)
    if scope == "node":
        return replace(instance, address=mapping.host_ip, port=mapping.value)
    return replace(instance, scope=scope, host_address=mapping.host_ip, host_port=mapping.value)


def _through_tunnel(
    reads: Reads, alloc: Allocation, instance: ProxiedInstance, nat_address: str
) -> ProxiedInstance:
    """Keep the requests to a host port off the internet. Nodes without a tunnel use the public address."""
    outside = replace(
        instance, host_address=nat_address or instance.address, host_port=instance.port
    )
    mapping = next((port for port in _ports(alloc) if port.value == instance.port), None)
    if mapping is not None and (endpoint := endpoint_of(reads, alloc.id)) is not None:
        port = mapping.to if mapping.to > 0 else mapping.value
        return replace(outside, scope="cluster", address=endpoint.address, port=port)
    gateway = tunneled_gateway(reads, alloc.node_id, instance.port) if mapping else ""
    # Behind NAT, the node's own address is private to its site.
    return replace(replace(outside, scope="node") if nat_address else instance, gateway=gateway)


def tunneled_gateway(reads: Reads, node_id: str, port: int) -> str:
    """Return the address in the cluster network at which other nodes reach one of a node's host ports, or ""."""
    node, subnet = reads.node(node_id), node_subnet(reads, node_id)
    ports = (node.attributes or {}).get(TUNNELED_PORTS_ATTRIBUTE, "") if node else ""
    return gateway_of(subnet.subnet) if subnet is not None and port in port_range(ports) else ""


def scope_of(reads: Reads, row: ServiceRegistration) -> Scope:
    """Return where a registration's address is valid."""
    alloc = reads.alloc(row.alloc_id) if row.alloc_id else None
    if alloc is None or any(mapping.host_ip == row.address for mapping in _ports(alloc)):
        return ""
    host = _node_address(reads, row)
    # Agents on loopback addresses share one host, and so its bridges.
    if host == row.address or contains(_LOOPBACK, host):
        return ""
    subnet = node_subnet(reads, row.node_id)
    if subnet is not None and contains(subnet.subnet, row.address):
        return "cluster"
    group = find_group(alloc.job, alloc.task_group)
    return "node" if group is not None and _is_on_local_bridge(alloc, group, row.address) else ""


def may_be_local(reads: Reads, row: ServiceRegistration) -> bool:
    """Whether a registration could point a proxy at its own host, other than at a port that the allocation was assigned."""
    if destination_of(row.address) is None:
        return True
    if not is_host_local(row.address):
        return False
    alloc = reads.alloc(row.alloc_id) if row.alloc_id else None
    if alloc is None:
        return True
    assigned = any(
        (mapping.host_ip, mapping.value) == (row.address, row.port) for mapping in _ports(alloc)
    )
    return not assigned and row.address != _node_address(reads, row)


def _node_address(reads: Reads, row: ServiceRegistration) -> str:
    return _attribute(reads, row, "unique.network.ip-address")


def _attribute(reads: Reads, row: ServiceRegistration, name: str) -> str:
    node = reads.node(row.node_id)
    return (node.attributes or {}).get(name, "") if node else ""


def _is_on_local_bridge(alloc: Allocation, group: TaskGroup, address: str) -> bool:
    tasks = group.tasks or ()
    services = all_services(group)
    mode = next((network.mode for network in group.networks or ()), "")
    status = alloc.network_status
    if mode == "bridge" and status is not None and status.address:
        return address in (status.address, status.address_ipv6)
    if any(service.address == address for service in services):
        return False
    if mode == "bridge":
        # The client may report a service before its allocation's address.
        return any(service.address_mode in ("alloc", "driver") for service in services)
    # An operator's CNI or Docker network may be routed between hosts, but Docker's default bridge is not.
    return mode in ("", "host") and any(
        task.driver in ("docker", "podman")
        and (task.config or {}).get("network_mode", "") in ("", "default", "bridge")
        and any(service.address_mode == "driver" for service in task.services or ())
        for task in tasks
    )


def _ports(alloc: Allocation) -> list[PortMapping]:
    resources = alloc.allocated_resources
    return (resources.shared.ports if resources else None) or []
