"""Find the allocations whose ports are bound to an address that their node has lost. Pure.

Such an allocation cannot be repaired in place: the address is in its environment, its listening sockets and its port
forwarding rules. It is replaced as by `alloc stop`. Allocations without ports are not affected.
"""

from collections.abc import Collection, Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import ports_of
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.capacity.ports import DEFAULT_HOST_NETWORK, host_addresses, host_network_on


def stranded_allocs(
    node: Node, allocs: Iterable[Allocation], local_addresses: Collection[str]
) -> list[Allocation]:
    """Return the live allocations to replace. local_addresses: every IP address that the host has; empty if unknown.

    An address that is missing without a successor on the same host network may come back, so its allocations stay.
    """
    successors = {
        (address.alias, ":" in address.address)
        for address in host_addresses(node)
        if address.address in local_addresses and not address.address.startswith("127.")
        if address.address != "::1"
    }

    def is_stranded(alloc: Allocation) -> bool:
        return any(
            address
            and address not in local_addresses
            and (host_network_on(node, _host_network(alloc, label)), ":" in address) in successors
            for address, _, label, _ in ports_of(alloc)
        )

    return [
        alloc
        for alloc in (allocs if successors else ())
        if not terminal(alloc)
        and not (alloc.desired_transition and alloc.desired_transition.migrate)
        and is_stranded(alloc)
    ]


def _host_network(alloc: Allocation, label: str) -> str:
    assert alloc.allocated_resources is not None
    for network in alloc.allocated_resources.shared.networks or ():
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ())):
            if port.label == label and port.host_network:
                return str(port.host_network)
    return DEFAULT_HOST_NETWORK
