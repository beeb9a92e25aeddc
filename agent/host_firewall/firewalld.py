"""Bind the agent's interfaces to firewalld's trusted zone. Functions that run `firewall-cmd` block and raise OverlayError.

Recent versions lock their nftables table, so it cannot be edited like the others. A zone of our own would need a reload,
which discards the operator's runtime rules. Docker binds its own bridges, and fails to start if they are in another zone.
"""

import contextlib
import ipaddress
import re
import socket
from collections.abc import Sequence

from nomadpy.agent.host_firewall.tables import FilterTable
from nomadpy.agent.overlay.host import run
from nomadpy.agent.overlay.membership import BRIDGE, VXLAN, WIREGUARD

PROGRAM = "firewall-cmd"
TRUSTED = "trusted"


def unbound(tables: Sequence[FilterTable], bridges: Sequence[str]) -> list[str]:
    """Return the interfaces that are in no zone. One that the operator has assigned stays where it is."""
    listing = "\n".join(table.listing for table in tables)
    return [
        name
        for name in _interfaces(bridges)
        if not re.search(rf'"{re.escape(name)}"|-A INPUT_\w+ -i {re.escape(name)} ', listing)
    ]


def bind(interfaces: Sequence[str]) -> None:
    """Change only the runtime configuration."""
    run(PROGRAM, f"--zone={TRUSTED}", *(f"--add-interface={name}" for name in interfaces))


def unbind(bridges: Sequence[str]) -> bool:
    """Undo `bind` for the interfaces that no longer exist, since agents share them. Returns whether there were any."""
    zone = f"--zone={TRUSTED}"
    bound = set(run(PROGRAM, zone, "--list-interfaces").split())
    bound -= set(run(PROGRAM, "--permanent", zone, "--list-interfaces").split())
    bound -= {name for _, name in socket.if_nameindex()}
    if flags := [f"--remove-interface={name}" for name in _interfaces(bridges) if name in bound]:
        run(PROGRAM, zone, *flags)
    return bool(flags)


def zone_of(interface: str, address: str) -> str:
    """Return the zone for packets that arrive on an interface from the neighbors of an address."""
    zone = by_interface = ""
    for line in run(PROGRAM, "--get-active-zones").splitlines():
        match line.split():
            case ["sources:", *sources]:
                for source in sources:
                    with contextlib.suppress(ValueError):  # An IP set or a MAC address.
                        if ipaddress.ip_address(address) in ipaddress.ip_network(
                            source, strict=False
                        ):
                            return zone
            case ["interfaces:", *names]:
                by_interface = zone if interface in names else by_interface
            case [name, *_]:
                zone = name
    return by_interface or run(PROGRAM, "--get-default-zone").strip()


def _interfaces(bridges: Sequence[str]) -> list[str]:
    # The cluster network's own rules keep the host's ports closed to the tunnels.
    return [*bridges, *((WIREGUARD, VXLAN) if BRIDGE in bridges else ())]
