"""Detect that this host's IP address has changed, so that the agent can restart in place.

Listeners, open connections, the Raft transport and the node's fingerprint all depend on the address. A restart renews
them together, and tasks survive it. An address counts as changed only when it is gone and the same interface has another
one of the same family: a link that is down, a lapsed DHCP lease, or a new VPN interface is not a change.
"""

import asyncio
import ipaddress
from collections.abc import Mapping
from typing import NamedTuple

from nomadpy.config.addresses import Interfaces, is_loopback, split_host_port
from nomadpy.config.interfaces import (
    SERVICES,
    HostNetwork,
    host_network,
    network_interfaces,
    usable_address,
)
from nomadpy.config.model import Config
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.event_loop.ticks import next_tick
from nomadpy.runtime.network.interface_scan import InterfaceScan

log = logs.get(__name__)

POLL_S = 2.0


class AddressChange(NamedTuple):
    """One address was replaced by another on an interface."""

    interface: str
    old: str
    new: str


def addresses_in_use(network: HostNetwork) -> dict[str, str]:
    """Return the local addresses that the agent advertises or offers to tasks, each with its interface."""
    advertised = [split_host_port(network.advertise(service))[0] for service in SERVICES]
    if all(map(is_loopback, advertised)):
        return {}
    devices = (network.preferred, network.config.client.network_interface)
    offered = [usable_address(network.interfaces.get(device, ())) for device in devices]
    return {
        address: interface
        for address in (*advertised, *offered)
        if (interface := network.interface_of(address)) and not is_loopback(address)
    }


def find_change(in_use: Mapping[str, str], interfaces: Interfaces) -> AddressChange | None:
    """Return the first address of `in_use` that has been replaced, or None."""
    present = {address for addresses in interfaces.values() for address in addresses}
    for old, interface in in_use.items():
        family = [ip for ip in interfaces.get(interface, ()) if _version(ip) == _version(old)]
        if old not in present and (new := usable_address(family)):
            return AddressChange(interface, old, new)
    return None


async def wait_for_change(network: HostNetwork) -> AddressChange:
    """Return once an address that was in use at startup has been replaced, and a restart would follow it."""
    in_use = addresses_in_use(network)
    interfaces = InterfaceScan(network_interfaces)
    previous = reported = None
    while True:
        await next_tick(POLL_S)
        change = find_change(in_use, await interfaces.current()) if in_use else None
        # Two polls must agree, so that whoever changes the address can also finish adding routes.
        if change is not None and change == previous:
            if not (problem := await asyncio.to_thread(_obstacle, network.config, change)):
                return change
            if change != reported:
                reported = change
                log.error(
                    "the host's address changed; update the configuration and restart the agent",
                    old=change.old,
                    new=change.new,
                    reason=problem,
                )
        previous = change


def _obstacle(config: Config, change: AddressChange) -> str:
    """Return why the configuration cannot follow the change, or ""."""
    try:
        network = host_network(config)
        for service in SERVICES:
            addresses = [*network.listen(service), network.advertise(service)]
            hosts = [
                split_host_port(address)[0]
                for address in addresses
                if not address.startswith("unix:")
            ]
            if change.old in hosts:
                return f"bind_addr, addresses.{service} or advertise.{service} is set to the old address"
    except ConfigError as error:
        return error.message
    return ""


def _version(address: str) -> int:
    return ipaddress.ip_address(address.partition("%")[0]).version
