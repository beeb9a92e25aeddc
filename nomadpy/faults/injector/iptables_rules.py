"""The iptables rules that send a node's packets to its fault queue.

They use `--queue-bypass`, so they have no effect once the fault process is gone. They go last in the `mangle` table, so the
host's own rules and firewall still see every packet.
"""

import hashlib
import ipaddress
import os
import shlex
import shutil
from collections.abc import Mapping, Sequence

from nomadpy.faults.injector.instructions import Link, lock_path, try_lock
from nomadpy.runtime import programs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.files.presence import exists

SPARED_MARK = 0x6E
"""The mark of the connections over which a fault is reported and stopped."""
SSH_PORT = 22
COMMAND_S = 10.0


def link_of(
    addresses: Sequence[str], http_port: int, interfaces: Mapping[str, Sequence[str]]
) -> Link:
    """Return the link for the first of the node's addresses that is local. Pure. Raises InvalidRequestError."""
    for address in addresses:
        if address in ("127.0.0.1", "::1"):
            raise InvalidRequestError(
                f"the node's address {address} is shared by every program on the host; give it its own, such as "
                "127.0.1.1"
            )
        if is_loopback(address):
            return Link(address=address, http_port=http_port)
        for name, held in interfaces.items():
            if address in held and name != "lo":
                return Link(address=address, interface=name.partition(":")[0], http_port=http_port)
    raise InvalidRequestError(
        f"no network interface has the node's address {addresses[0]}; set bind_addr to one of the host's addresses"
    )


def is_loopback(host: str) -> bool:
    """Whether this is an address of 127.0.0.0/8."""
    try:
        return ipaddress.IPv4Address(host).is_loopback
    except ValueError:
        return False


def program_for(link: Link) -> str:
    """The path of iptables or ip6tables; "" when it is not installed."""
    name = "ip6tables" if ":" in link.address else "iptables"
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin") or ""


class Rules:
    """One node's rules, identified by its data directory. Methods raise OSError."""

    def __init__(self, data_dir: str, link: Link) -> None:
        digest = hashlib.sha256(os.fsencode(data_dir)).digest()
        self.queue = int.from_bytes(digest[:2]) | 0x8000
        self._tag = f"nomadpy-fault-{digest[:6].hex()}"
        self._data_dir = data_dir
        self._link = link

    def add(self, *, partition: bool) -> None:
        """Queue the node's outgoing packets, and for a partition its incoming ones too, except for its HTTP API."""
        link = self._link
        sent, received = ["-o", link.interface], ["-i", link.interface]
        if not link.interface:
            sent = ["-s", link.address, "!", "-d", link.address]
            received = ["-d", link.address, "!", "-s", link.address]
        ports = f"{SSH_PORT},{link.http_port}" if partition else f"{SSH_PORT}"
        self._append(
            "OUTPUT", [], f"-m mark --mark {SPARED_MARK} -j CONNMARK --set-mark {SPARED_MARK}"
        )
        self._divert("POSTROUTING", sent, f"--sports {ports}")
        if partition:
            self._divert("PREROUTING", received, f"--dports {ports}")

    def remove(self) -> None:
        """Remove all of the node's rules, regardless of which process added them."""
        for line in reversed(self._run("-S").splitlines()):
            if self._tag in line:
                self._run("-D", *shlex.split(line)[1:])

    def remove_abandoned(self) -> None:
        """Remove the rules of a fault whose process was killed."""
        if exists(lock_path(self._data_dir, "network")) and (
            lock := try_lock(self._data_dir, "network")
        ):
            with lock:
                self.remove()

    def _divert(self, chain: str, packets: list[str], spared_ports: str) -> None:
        self._append(chain, packets, f"-p tcp -m multiport {spared_ports} -j RETURN")
        if ":" in self._link.address:
            # Exempt connections also need neighbor discovery.
            for kind in ("solicitation", "advertisement"):
                self._append(chain, packets, f"-p icmpv6 --icmpv6-type neighbour-{kind} -j RETURN")
        queue = f"NFQUEUE --queue-num {self.queue} --queue-bypass"
        self._append(chain, packets, f"-m connmark ! --mark {SPARED_MARK} -j {queue}")

    def _append(self, chain: str, packets: list[str], action: str) -> None:
        self._run("-A", chain, *packets, "-m", "comment", "--comment", self._tag, *action.split())

    def _run(self, *words: str) -> str:
        command = [program_for(self._link), "-w", "-t", "mangle", *words]
        return programs.run(command, COMMAND_S).stdout
