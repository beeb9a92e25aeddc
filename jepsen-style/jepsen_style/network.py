"""A network namespace for each node, connected by a bridge and partitioned with iptables. Requires root.

The bridge has its own namespace, so the host's firewall and Docker's rules do not affect it. The kit has a separate
link to the bridge and can always reach every node.
"""

from __future__ import annotations

import itertools
import os
import subprocess
from abc import abstractmethod
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

import psutil

from jepsen_style.equipment import Equipment
from jepsen_style.undo import UndoList

if TYPE_CHECKING:
    from jepsen_style.cluster import HostDaemon, OwnCluster


def _run(*words: str) -> None:
    done = subprocess.run(words, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")


def free_subnet(prefix: str) -> str:
    """The first three numbers of a /24 below `prefix` in which this machine has no address.

    The search begins at a number from the process id, so that runs that start together differ.
    """
    used = {
        one.address.rpartition(".")[0] for each in psutil.net_if_addrs().values() for one in each
    }
    for step in range(250):
        subnet = f"{prefix}.{(os.getpid() + step) % 250}"
        if subnet not in used:
            return subnet
    raise RuntimeError(f"every subnet of {prefix}.0.0/16 is in use; run ./run jepsen heal")


class Network(Equipment):
    """Hosts connected by links that can be cut. Available as `cluster.network`."""

    @abstractmethod
    def address(self, name: str) -> str:
        """A node's address."""

    @abstractmethod
    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Drop what the first node of each pair sends to the second."""

    @abstractmethod
    def mend(self) -> None:
        """Undo every cut, and nothing else."""

    def configure(self, node: HostDaemon) -> None:
        node.address = self.address(node.name)
        if node.role == "client":
            # There is no default route by which it would find the interface whose ports jobs get.
            node.extra += 'client {\n  network_interface = "eth0"\n}\n'

    def heal(self) -> None:
        self.mend()


class Hosts(Network):
    """A network namespace for each node."""

    need: ClassVar[str] = "hosts"
    about: ClassVar[str] = "a network namespace for every node"

    def __init__(self, folder: Path, undo: UndoList) -> None:
        super().__init__(folder, undo)
        # Interface names hold 15 characters; runs at the same time need subnets of their own.
        self._tag = f"nj{os.getpid() % 100000}"
        self._subnet = free_subnet("10.77")
        self._numbers: dict[str, int] = {}

    @classmethod
    def missing(cls) -> str:
        if os.geteuid() != 0:
            return "needs root"
        for program in ("ip", "nsenter", "iptables"):
            if subprocess.run(["which", program], capture_output=True).returncode:
                return f"needs {program}"
        return ""

    def up(self, cluster: OwnCluster) -> None:
        switch = f"{self._tag}s"
        self.undo.note("netns", switch)
        _run("ip", "netns", "add", switch)
        _run("ip", "-n", switch, "link", "set", "lo", "up")
        _run("ip", "-n", switch, "link", "add", "br0", "type", "bridge", "forward_delay", "0")
        _run("ip", "-n", switch, "link", "set", "br0", "up")
        for name in cluster.all_names:
            self.add_host(name)
        control = f"{self._tag}c"
        self.undo.note("link", control)
        _run("ip", "link", "add", control, "type", "veth", "peer", "name", "control", "netns", switch)  # fmt: skip
        _run("ip", "-n", switch, "link", "set", "control", "master", "br0", "up")
        _run("ip", "addr", "add", f"{self._subnet}.254/24", "dev", control)
        _run("ip", "link", "set", control, "up")

    def add_host(self, name: str) -> None:
        """Create a namespace and connect it to the switch."""
        switch, number = f"{self._tag}s", len(self._numbers) + 1
        host = self._namespace(number)
        self.undo.note("netns", host)
        _run("ip", "netns", "add", host)
        self._numbers[name] = number
        port = f"p{number}"
        _run("ip", "-n", host, "link", "add", "eth0", "type", "veth", "peer", "name", port, "netns", switch)  # fmt: skip
        _run("ip", "-n", switch, "link", "set", port, "master", "br0", "up")
        _run("ip", "-n", host, "addr", "add", f"{self.address(name)}/24", "dev", "eth0")
        _run("ip", "-n", host, "link", "set", "eth0", "up")
        _run("ip", "-n", host, "link", "set", "lo", "up")

    def _namespace(self, number: int) -> str:
        return f"{self._tag}h{number}"

    def address(self, name: str) -> str:
        return f"{self._subnet}.{self._numbers[name]}"

    def inside(self, name: str) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self._namespace(self._numbers[name])}"]

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        for sender, receiver in pairs:
            _run(*self.inside(receiver), "iptables", "-w", "-A", "INPUT", "-s", self.address(sender), "-j", "DROP")  # fmt: skip

    def mend(self) -> None:
        for name in self._numbers:
            _run(*self.inside(name), "iptables", "-w", "-F", "INPUT")


class MovableHosts(Hosts):
    """Hosts whose IP addresses can change."""

    need: ClassVar[str] = "addresses"
    about: ClassVar[str] = "a network namespace for every node, with an address that can change"
    gives: ClassVar[frozenset[str]] = frozenset({"hosts"})

    def __init__(self, folder: Path, undo: UndoList) -> None:
        super().__init__(folder, undo)
        self._moved: dict[str, str] = {}
        self._pool = itertools.cycle(f"{self._subnet}.{number}" for number in range(128, 254))

    def address(self, name: str) -> str:
        return self._moved.get(name) or super().address(name)

    def move(self, name: str) -> str:
        """Replace a host's address with an unused one, and return it."""
        new = next(one for one in self._pool if one not in self._moved.values())
        _run(*self.inside(name), "ip", "addr", "del", f"{self.address(name)}/24", "dev", "eth0")
        _run(*self.inside(name), "ip", "addr", "add", f"{new}/24", "dev", "eth0")
        self._moved[name] = new
        return new
