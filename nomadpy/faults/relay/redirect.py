"""Redirect the outgoing TCP connections of this network namespace to the relay, for as long as the relay lives.

The redirect applies only to packets that the relay has marked, through a queue that the kernel bypasses once it has no
reader. So if the relay is killed, its rules have no effect, and the next relay removes them.
"""

import ipaddress
import socket
from pathlib import Path

from nomadpy.agent.resets.sockets import TcpSocket, list_sockets
from nomadpy.faults.injector.namespaces import replace_rules
from nomadpy.models.nodes.proxy import REDIRECTED_PREFIX
from nomadpy.runtime.files.presence import exists

QUEUE = 0x6E72
"""Below the numbers of the network faults. Only one process can read a queue, so a namespace has one relay."""
REDIRECT_MARK = 0x6E720000
REFUSED_MARK = 0x6E720001
UNREACHABLE_MARK = 0x6E720002
OWN_MARK = 0x6E730000
"""The mark of the relay's own connections. The node's proxy marks its connections too, and neither are redirected."""
_TAG = "nomadpy-relay"
_DNS_PORT = 53
_SO_ORIGINAL_DST = 80
_CONNECTING = "02"
_LISTENING = "0A"


def rules_for(ip_version: int, port: int) -> dict[str, list[str]]:
    """Return the iptables rules by table. Loopback is internal to the allocation, apart from its upstreams. Pure."""
    destinations = ["! -o lo"]
    if ip_version == 4:
        destinations.append(f"-d {REDIRECTED_PREFIX}0.0/16")
    new_connection = f"-p tcp --syn ! --dport {_DNS_PORT} -m mark --mark 0"
    queue = f"-j NFQUEUE --queue-num {QUEUE} --queue-bypass"
    unreachable = "icmp-host-unreachable" if ip_version == 4 else "icmp6-addr-unreachable"
    rejections = {REFUSED_MARK: "tcp-reset", UNREACHABLE_MARK: unreachable}
    return {
        "filter": [
            f"OUTPUT -p tcp --syn -m mark --mark {mark} -j REJECT --reject-with {response}"
            for mark, response in rejections.items()
        ],
        "mangle": [f"OUTPUT {match} {new_connection} {queue}" for match in destinations],
        "nat": [f"OUTPUT -p tcp -m mark --mark {REDIRECT_MARK} -j REDIRECT --to-ports {port}"],
    }


def install(ip_version: int, port: int) -> None:
    """Redirect to a local port, in place of any earlier relay. Raises OSError."""
    replace_rules(ip_version, _TAG, rules_for(ip_version, port))


def remove(ip_version: int) -> None:
    """Remove the rules. Raises OSError."""
    replace_rules(ip_version, _TAG, {"mangle": [], "nat": [], "filter": []})


def original_destination(connection: socket.socket) -> tuple[str, int]:
    """Return the address and port that a redirected connection was meant for. Raises OSError."""
    if connection.family == socket.AF_INET:
        raw = connection.getsockopt(socket.SOL_IP, _SO_ORIGINAL_DST, 16)
        address = raw[4:8]
    else:
        raw = connection.getsockopt(socket.IPPROTO_IPV6, _SO_ORIGINAL_DST, 28)
        address = raw[8:24]
    return socket.inet_ntop(connection.family, address), int.from_bytes(raw[2:4])


def outgoing_connections() -> list[TcpSocket]:
    """Return the connections that the tasks have opened to other allocations and hosts. Raises OSError."""
    listening = listening_ports()
    return [
        connection
        for connection in list_sockets("")
        if connection.local[1] not in listening and _is_elsewhere(connection)
    ]


def _is_elsewhere(connection: TcpSocket) -> bool:
    peer = connection.peer[0]
    if peer.startswith(REDIRECTED_PREFIX):
        return True
    return peer != connection.local[0] and not ipaddress.ip_address(peer).is_loopback


def listening_ports() -> set[int]:
    """Return the TCP ports on which the namespace listens."""
    return _local_ports(_LISTENING)


def connecting_ports() -> set[int]:
    """Return the local ports of the connections that are waiting for their handshake."""
    return _local_ports(_CONNECTING)


def _local_ports(state: str) -> set[int]:
    tables = (Path("/proc/self/net", name) for name in ("tcp", "tcp6"))
    lines = (line for table in tables if exists(table) for line in table.read_text().splitlines())
    rows = (line.split() for line in lines)
    return {int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == state}
