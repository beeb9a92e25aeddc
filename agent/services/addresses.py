"""Determine a service's address, and which addresses its checks may connect to. Pure.

| `address_mode` | Address | Port of a label |
|---|---|---|
| `host` | the host's | the host port |
| `driver` | the task network's | the mapped port |
| `alloc` | the allocation network's | the mapped port |
| `auto` | the driver's if advertised, else the host's; if that is a loopback address, the allocation's | as in that mode |
"""

import ipaddress
from collections.abc import Sequence

import msgspec

from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.models.allocations.allocation import AllocNetworkStatus
from nomadpy.models.jobs.resources import PortMapping
from nomadpy.runtime.errors import DefiniteError

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class AddressError(DefiniteError):
    """The service requests an address that this allocation does not have."""

    code = "service-address"


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation's networks, as seen by one task.

    host_ip: the node's address. ports: assigned by the scheduler. driver, network: None if the task or allocation
    has no network of its own. inside: the path of the allocation's network namespace, or "".
    """

    host_ip: str
    ports: list[PortMapping] = []
    driver: DriverNetwork | None = None
    network: AllocNetworkStatus | None = None
    inside: str = ""


def address_of(
    place: Place, *, mode: str = "", address: str = "", port: str = ""
) -> tuple[str, int]:
    """Return a service's address and port, which is 0 if it has none. Raises AddressError.

    address: the service's explicit address. port: a label or a number.
    """
    if mode in ("", "auto"):
        if address:
            return address, _port(place, "host", port)
        advertises = place.driver is not None and place.driver.auto_advertise
        mode = "driver" if advertises else "host"
        if mode == "host" and _is_host_only(place) and place.network and place.network.address:
            # Other allocations have a loopback interface of their own.
            mode = "alloc"
    if mode == "driver":
        if place.driver is None or not place.driver.ip:
            raise AddressError('address_mode = "driver" requires the task to have its own network')
        return place.driver.ip, _port(place, mode, port)
    if mode == "alloc":
        if place.network is None or not place.network.address:
            raise AddressError('address_mode = "alloc" requires the group to have its own network')
        return place.network.address, _port(place, mode, port)
    mapping = _mapping(place, port)
    assigned_ip = next((entry.host_ip for entry in place.ports if entry.host_ip), place.host_ip)
    return (mapping.host_ip if mapping else "") or assigned_ip, _port(place, "host", port)


def check_address(place: Place, *, mode: str = "", port: str = "") -> tuple[str, int]:
    """Return a check's target. The default is the allocation's network if it has one, or else the host port."""
    has_network = place.network is not None and bool(place.network.address)
    return address_of(
        place, mode=mode if mode not in ("", "auto") else _NATURAL[has_network], port=port
    )


def port_inside(place: Place, port: str) -> int:
    """Return the port within the allocation's network for a label or a number. Raises AddressError."""
    return _port(place, "alloc", port)


_NATURAL = {True: "alloc", False: "host"}


def may_connect(place: Place, ip: str, port: int, allowed: Sequence[Network] = ()) -> bool:
    """Whether a check may connect to an address: the allocation's own, or one that the operator allows.

    All ports of the host's address are allowed only for tasks on the host network, which can reach them anyway.
    """
    alloc_ips = {
        place.network.address if place.network else "",
        place.driver.ip if place.driver else "",
    }
    if ip in alloc_ips - {""}:
        return True
    hosts = {place.host_ip, *(mapping.host_ip for mapping in place.ports)}
    if ip in hosts and (alloc_ips == {""} or port in {mapping.value for mapping in place.ports}):
        return True
    try:
        return any(ipaddress.ip_address(ip) in network for network in allowed)
    except ValueError:
        return False


def allowed_networks(text: str) -> list[Network]:
    """Parse a comma-separated list of networks. Raises ValueError."""
    parts = [part.strip() for part in text.split(",")]
    return [ipaddress.ip_network(part, strict=False) for part in parts if part]


def _is_host_only(location: Place) -> bool:
    """Whether only the node itself can reach its address, as with a dev agent."""
    try:
        return ipaddress.ip_address(location.host_ip).is_loopback
    except ValueError:
        return False


def _mapping(location: Place, port: str) -> PortMapping | None:
    return next((mapping for mapping in location.ports if port and mapping.label == port), None)


def _port(location: Place, mode: str, port: str) -> int:
    if not port:
        return 0
    mapping = _mapping(location, port)
    if mapping is None:
        if port.isascii() and port.isdigit() and 0 < int(port) < 65536:
            return int(port)
        raise AddressError(
            f'port "{port}" is neither a port label in the group\'s network nor a number'
        )
    if mode == "host":
        return mapping.value
    driver_port = location.driver.ports.get(port, 0) if mode == "driver" and location.driver else 0
    return driver_port or (mapping.to if mapping.to > 0 else mapping.value)
