"""The lab's network: a bridge in a namespace that has no route to anywhere else."""

import contextlib
import os
import subprocess
from collections.abc import Iterator

from nomadpy.faults.network_isolation import CURRENT_NETWORK, own_network


def address_of(number: int) -> str:
    return f"10.88.0.{number}"


def ipv6_address_of(number: int) -> str:
    return f"2001:db8:88::{number}"


GATEWAY, GATEWAY6 = address_of(1), ipv6_address_of(1)
"""The addresses of the process that runs the lab."""


class Lan:
    """namespace: a path to the network namespace of the bridge, which is called `lan`."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self._ip = ("nsenter", f"--net={namespace}", "ip")

    def ip(self, *words: str) -> None:
        subprocess.run([*self._ip, *words], check=True)

    def remove_port(self, name: str) -> None:
        """Delete a host's link, unless the kernel already has along with the host's namespace."""
        subprocess.run([*self._ip, "link", "delete", name], capture_output=True)


@contextlib.contextmanager
def private_lan() -> Iterator[Lan]:
    """Move this thread, and the threads and processes that it starts, to GATEWAY on a new LAN."""
    with own_network(), open(CURRENT_NETWORK, "rb") as namespace:
        lan = Lan(f"/proc/{os.getpid()}/fd/{namespace.fileno()}")
        # By default a bridge takes the lowest MAC address of its ports, which changes as hosts are added.
        lan.ip("link", "add", "lan", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        lan.ip("address", "add", f"{GATEWAY}/24", "dev", "lan")
        lan.ip("address", "add", f"{GATEWAY6}/64", "dev", "lan", "nodad")
        with _name_server():
            yield lan


@contextlib.contextmanager
def _name_server() -> Iterator[None]:
    """Stand in for a provider's resolver. It reports that no name exists."""
    command = [
        *("setpriv", "--pdeathsig", "KILL", "dnsmasq", "--no-daemon", "--conf-file=/dev/null"),
        *("--no-resolv", "--no-hosts", "--local=/#/", "--bind-interfaces"),
        f"--listen-address={GATEWAY},{GATEWAY6}",
    ]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            yield
        finally:
            server.kill()
