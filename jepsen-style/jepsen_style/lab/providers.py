"""Models of cloud providers' networks. Each site is a router on the lab's LAN, which stands for the internet.

Public addresses are in 100.64.0.0/10, because Python counts the documentation ranges as private.
"""

import contextlib
import itertools
import os
import subprocess
from collections.abc import Callable, Iterator
from typing import NamedTuple

from jepsen_style.lab.host import Host
from jepsen_style.lab.lan import GATEWAY, address_of
from nomadpy.faults.network_isolation import CURRENT_NETWORK, own_network

PUBLIC = ""
WEB_ONLY = "22, 80, 443"


class Link(NamedTuple):
    """One interface of every host.

    network: the first three octets of its address, or PUBLIC. route: what it leads to, besides its own subnet.
    gateway: by default, the network's first address. alias: the network of a second address, which no other host reaches.
    """

    name: str
    network: str
    prefix: int
    mtu: int = 1500
    route: str = "default"
    gateway: str = ""
    alias: str = ""


class Provider(NamedTuple):
    """open_ports: what the firewall allows to public addresses, also between the hosts. Without a public link, there is 1:1 NAT."""

    links: tuple[Link, ...]
    open_ports: str = "1-65535"


PROVIDERS = {
    "digitalocean": Provider(
        (Link("eth0", PUBLIC, 24, alias="10.19.0"), Link("eth1", "10.114.0", 20, route=""))
    ),
    "hetzner": Provider(
        (
            Link("eth0", PUBLIC, 32, gateway="172.31.1.1"),
            Link("enp7s0", "10.0.0", 32, mtu=1450, route="10.0.0.0/16"),
        ),
        WEB_ONLY,
    ),
    "aws": Provider((Link("ens5", "172.31.16", 20, mtu=9001),), WEB_ONLY),
    "google": Provider((Link("ens4", "10.164.0", 32, mtu=1460),), WEB_ONLY),
}


class Site:
    """Create one with `running_site`. namespace: a path to the router's network namespace."""

    def __init__(self, provider: Provider, number: int, namespace: str) -> None:
        self.provider, self.namespace = provider, namespace
        self._public, self._numbers = f"100.64.{number}", itertools.count(2)
        uplink = address_of(200 + number)
        _run(f"""
            sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{{all,lan}}.send_redirects=0
            ip link add site{number} up master lan type veth peer name wan netns {namespace}
            ip route add {self._public}.0/24 via {uplink}""")
        self.run(f"""
            sysctl -qw net.ipv4.ip_forward=1
            ip address add {uplink}/24 dev wan; ip link set wan up; ip route add default via {GATEWAY}
            nft 'add table site
                add chain site firewall {{ type filter hook prerouting priority mangle; }}
                add chain site inbound {{ type nat hook prerouting priority dstnat; }}
                add chain site outbound {{ type nat hook postrouting priority srcnat; }}'""")
        self.allow(provider.open_ports)

    def run(self, script: str) -> None:
        """Run a Bash script on the router."""
        _run(script, "nsenter", f"--net={self.namespace}")

    def allow(self, ports: str) -> None:
        """Replace the TCP and UDP ports that the provider's firewall allows."""
        closed = f"ip daddr {self._public}.0/24 ct state new th dport != {{ {ports} }}"
        self.run(f"nft 'flush chain site firewall; add rule site firewall {closed} drop'")

    def move_in(self, host: Host) -> None:
        """Take a host off the LAN and give it a public `address`. It does not survive a reboot."""
        host.run("ip address flush eth0 && ip link set eth0 down && ip link set eth0 name lan")
        host.address = self.connect(
            lambda port, name: self.run(
                f"ip link add {port} type veth peer name {name} netns {host.pid}"
            ),
            host.run,
        )

    def connect(self, plug: Callable[[str, str], object], run: Callable[[str], object]) -> str:
        """Configure a machine, and return its public address.

        plug: creates a link, given the names of its ends on the router and on the machine. run: runs a script there.
        """
        number = next(self._numbers)
        public = f"{self._public}.{number}"
        for link in self.provider.links:
            network, port, device = (
                link.network or self._public,
                f"{link.name}-{number}",
                f"dev {link.name}",
            )
            address, gateway = f"{network}.{number}", link.gateway or f"{network}.1"
            plug(port, link.name)
            self.run(f"""
                ip address add {gateway}/32 dev {port}; ip link set {port} mtu {link.mtu} up
                ip route add {address} dev {port}
                sysctl -qw net.ipv4.conf.{port}.proxy_arp=1 net.ipv4.neigh.{port}.proxy_delay=0""")
            steps = [
                f"address add {address}/{link.prefix} {device}",
                f"link set {device} mtu {link.mtu} up",
            ]
            steps += [f"address add {link.alias}.{number}/16 {device}"] if link.alias else []
            steps += [f"route add {gateway} {device}"] if link.prefix == 32 else []
            steps += [f"route add {link.route} via {gateway} {device}"] if link.route else []
            run(" && ".join(f"ip {step}" for step in steps))
            if link.network and link.route == "default":
                self.run(f"""nft 'add rule site inbound ip daddr {public} dnat to {address}
                    add rule site outbound ip saddr {address} oifname wan snat to {public}
                    add rule site outbound ip saddr {address} ct status dnat snat to {public}'""")
        return public


@contextlib.contextmanager
def running_site(provider: Provider, number: int = 1) -> Iterator[Site]:
    """Yield a site without hosts. This thread must be on a lab's LAN. number: from 1 to 50, and unique in the lab."""
    _run(f"ip -o address show dev lan | grep -qF ' {GATEWAY}/'")
    with contextlib.ExitStack() as stack:
        with own_network():
            router = stack.enter_context(open(CURRENT_NETWORK, "rb"))
        yield Site(provider, number, f"/proc/{os.getpid()}/fd/{router.fileno()}")


def _run(script: str, *prefix: str) -> None:
    subprocess.run([*prefix, "bash", "-ec", script], check=True)
