"""Tell the interfaces that lead to this host's tasks from those that lead to other hosts. All functions block."""

import ipaddress
import json
import re
import socket
from typing import NamedTuple

import psutil

from nomadpy.agent.overlay.host import OverlayError, routes, run

_KNOWN = re.compile(r"lo|nomadpy(0|-wg|-vx)|docker\d+|br-[0-9a-f]{12}|(cni-)?podman\d+")


class TaskInterfaces(NamedTuple):
    """names, indexes, subnets: those of loopback, the tunnels and the container bridges.

    gateways: the host's addresses on them, without loopback. external: its addresses on all other interfaces.
    """

    names: tuple[str, ...] = ()
    indexes: tuple[int, ...] = ()
    subnets: tuple[str, ...] = ()
    gateways: tuple[str, ...] = ()
    external: tuple[str, ...] = ()


def scan(bridge: str) -> TaskInterfaces:
    """bridge: the name of the agent's local bridge."""
    indexes = {name: index for index, name in socket.if_nameindex()}
    addresses = [
        (name, ipaddress.ip_interface((entry.address, _prefix_length(entry.netmask))))
        for name, entries in sorted(psutil.net_if_addrs().items())
        for entry in entries
        if entry.family in (socket.AF_INET, socket.AF_INET6)
        and entry.netmask
        and "%" not in entry.address
    ]
    names = {name for name in indexes if name == bridge or _KNOWN.fullmatch(name)}
    uplinks = {name for name, destination in routes() if not destination.prefixlen}
    if others := ({name for name, _ in addresses} & indexes.keys()) - names - uplinks:
        names |= others & _container_bridges()
    inside = [address for name, address in addresses if name in names and name != "lo"]
    return TaskInterfaces(
        names=tuple(sorted(names)),
        indexes=tuple(sorted(indexes[name] for name in names)),
        subnets=tuple(sorted({str(address.network) for address in inside})),
        gateways=tuple(sorted({str(address.ip) for address in inside})),
        external=tuple(
            str(address.ip)
            for _, address in addresses
            if address not in inside and not address.ip.is_loopback
        ),
    )


def _prefix_length(netmask: str) -> int:
    return int(ipaddress.ip_address(netmask)).bit_count()


def _container_bridges() -> set[str]:
    """Return the bridges that have only containers attached, such as those of an operator's CNI networks."""
    try:
        links = json.loads(run("ip", "-json", "link"))
    except OverlayError, ValueError:
        return set()
    ports = [(link["master"], link["ifname"]) for link in links if "master" in link]
    shared = {master for master, name in ports if not name.startswith("veth")}
    return {master for master, _ in ports} - shared
