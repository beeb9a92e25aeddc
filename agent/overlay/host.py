"""Find out whether this host can take part in the cluster network. All functions block."""

import json
import shutil
import socket
import sys
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path

import psutil

from nomadpy.agent.network.plugins import search_path
from nomadpy.agent.overlay.membership import BRIDGE, VXLAN, WIREGUARD
from nomadpy.models.network.overlay import ClusterNetwork, overlapping
from nomadpy.runtime import programs
from nomadpy.runtime.errors import DefiniteError

_TIMEOUT_S = 60.0
_MANAGED_INTERFACES = (BRIDGE, WIREGUARD, VXLAN)
_PACKAGES = {"ip": "iproute2", "bridge": "iproute2", "nft": "nftables", "wg": "wireguard-tools"}


class OverlayError(DefiniteError):
    """The host cannot be configured for the cluster network."""

    code = "cluster-network"


def find(program: str) -> str:
    """Return a program's path. Raises OverlayError if it is not installed."""
    if (path := shutil.which(program, path=search_path(""))) is None:
        raise OverlayError(f"`{program}` is missing: install {_PACKAGES.get(program, program)}")
    return path


def run(program: str, *arguments: str, stdin: str = "") -> str:
    """Return a program's output. Raises OverlayError."""
    return programs.run([find(program), *arguments], _TIMEOUT_S, OverlayError, stdin=stdin).stdout


def wireguard_obstacle() -> str:
    """Return why WireGuard is unavailable, or "". The test runs in a namespace of its own, and needs root."""
    try:
        run("unshare", "--net", find("ip"), "link", "add", "probe", "type", "wireguard")
    except OverlayError as error:
        if "Unknown device type" in error.message or "not supported" in error.message:
            return "the kernel has no WireGuard"
        return error.message
    try:
        find("wg")
    except OverlayError as error:
        return error.message
    return ""


def routes() -> Iterator[tuple[str, IPv4Network]]:
    """Yield the interface and destination of each IPv4 route in the main table."""
    for line in Path("/proc/thread-self/net/route").read_bytes().splitlines()[1:]:
        fields = [field.decode(errors="replace") for field in line.split()]
        address, mask = (int(fields[n], 16).to_bytes(4, sys.byteorder) for n in (1, 7))
        yield fields[0], IPv4Network((address, int.from_bytes(mask).bit_count()), strict=False)


def policy_routes() -> list[str]:
    """Return the IPv4 destinations in other routing tables than the main one, such as Tailscale's."""
    try:
        listed = json.loads(
            run("ip", "-4", "-json", "route", "show", "table", "all", "type", "unicast")
        )
    except OverlayError, ValueError:
        return []  # The node reports a missing `ip` when it joins the cluster network.
    return [route["dst"] for route in listed if "table" in route and route["dst"] != "default"]


def networks_in_use() -> list[tuple[str, str]]:
    """Return the host's IPv4 addresses and routes, each after its interface, without the cluster network's own."""
    in_use = [
        (name, entry.address)
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family == socket.AF_INET
    ]
    in_use += [(name, str(network)) for name, network in routes()]
    return [(name, network) for name, network in in_use if name not in _MANAGED_INTERFACES]


def conflict(config: ClusterNetwork) -> str:
    """Return which address or route of the host overlaps the cluster's ranges, or ""."""
    in_use = networks_in_use()
    for flag, cidr in (("cidr", config.cidr), ("service-cidr", config.service_cidr)):
        for name, network in in_use:
            if overlaps := overlapping([cidr], [network]):
                return (
                    f"{overlaps[0]} on interface {name} overlaps {cidr}: choose a free range with "
                    f"`nomadpy network enable -{flag}`"
                )
    return ""


def uplink_mtu(address: str) -> int:
    """Return the MTU of the interface with this address, or Ethernet's if none has it."""
    stats = psutil.net_if_stats()
    for name, entries in psutil.net_if_addrs().items():
        if name in stats and any(entry.address == address for entry in entries):
            return min(stats[name].mtu, 9000)
    return 1500


def has_ephemeral_ports(ports: range) -> bool:
    """Whether the kernel may choose one of these ports as a connection's source."""
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    return ports[0] <= last and first <= ports[-1]


def is_local(address: str) -> bool:
    """Whether an interface of this host has the address."""
    return any(
        entry.address == address for entries in psutil.net_if_addrs().values() for entry in entries
    )
