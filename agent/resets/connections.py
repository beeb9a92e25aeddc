"""Find this node's connections to other instances: those of its proxy, its ingress and its tasks."""

import contextlib
import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from nomadpy.agent.overlay.host import OverlayError, run
from nomadpy.agent.proxy.table import Resident
from nomadpy.agent.resets.sockets import Address, TcpSocket, list_sockets
from nomadpy.runtime import logs

log = logs.get(__name__)

_DIRECTION = re.compile(r"src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+)")


class Connection(NamedTuple):
    """instance: where it leads, which differs from the socket's peer for a virtual address.

    alloc_id: the allocation whose network has the socket, or "" for the host's.
    """

    sock: TcpSocket
    instance: Address
    alloc_id: str = ""


class ConnectionFinder:
    """Uses connection tracking to see through virtual addresses, and to skip the networks that have no match."""

    def __init__(self) -> None:
        self._has_warned = False

    def find(
        self, addresses: set[str], residents: list[Resident], inside: Collection[str] = ()
    ) -> list[Connection]:
        """Return the connections to these addresses, and all those of the allocations in `inside`. Blocks, and raises OSError."""
        connections = [
            Connection(sock, sock.peer) for sock in list_sockets("") if sock.peer[0] in addresses
        ]
        flows = dict(self._flows(addresses)) if residents else {}
        clients = {client[0] for client, _ in flows}
        for resident in residents:
            is_wanted = resident.alloc_id in inside
            if not is_wanted and clients.isdisjoint(resident.addresses):
                continue
            # The allocation may have just ended.
            with contextlib.suppress(FileNotFoundError):
                for sock in list_sockets(resident.inside):
                    instance = flows.get((sock.local, sock.peer))
                    if instance or is_wanted:
                        connections.append(
                            Connection(sock, instance or sock.peer, resident.alloc_id)
                        )
        return connections

    def _flows(self, addresses: set[str]) -> Iterator[tuple[tuple[Address, Address], Address]]:
        """Yield the client, the address that it connected to, and the address that responds."""
        try:
            listing = run("conntrack", "--dump", "--proto", "tcp")
        except OverlayError as error:
            if not self._has_warned:
                self._has_warned = True
                log.warning("tasks' connections to lost instances may hang", error=error.message)
            return
        for line in listing.splitlines():
            match _DIRECTION.findall(line):
                case [(client, dialed, client_port, dialed_port), (server, _, server_port, _)]:
                    if server in addresses or dialed in addresses:
                        ends = (client, int(client_port)), (dialed, int(dialed_port))
                        yield ends, (server, int(server_port))
