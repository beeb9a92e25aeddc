"""Read the host's addresses, which are the input of the `sockaddr` template function."""

import asyncio
import ipaddress
import socket

import psutil

from nomadpy.agent.template.watches import Reading
from nomadpy.config.interfaces import default_interface
from nomadpy.jobspec.template.inputs import Input

POLL_S = 30.0


async def read_host_addresses(_wanted: Input, index: int) -> Reading:
    """See `Read`."""
    if index:
        await asyncio.sleep(POLL_S)
    return Reading(value=await asyncio.to_thread(host_addresses), index=1)


def host_addresses() -> list[tuple[str, str, list[str]]]:
    """Return the interface name, CIDR address and flags of each address, in the order of interface indexes."""
    addresses, stats, default = psutil.net_if_addrs(), psutil.net_if_stats(), default_interface()
    rows = []
    for _, name in sorted(socket.if_nameindex()):
        flags = stats[name].flags.split(",") if name in stats else []
        for entry in addresses.get(name, ()):
            if entry.family in (socket.AF_INET, socket.AF_INET6) and entry.netmask:
                bits = int(ipaddress.ip_address(entry.netmask)).bit_count()
                cidr = f"{entry.address.partition('%')[0]}/{bits}"
                rows.append((name, cidr, [*flags, "default"] if name == default else flags))
    return rows
