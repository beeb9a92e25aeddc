"""Mark outgoing RPC connections, so that network fault rules can tell which node they belong to."""

import contextlib
import socket

from nomadpy.faults.injector.iptables_rules import SPARED_MARK, is_loopback


def bind_source(own_host: str, connection: socket.socket, peer_host: str) -> None:
    """Connect from the node's own loopback address. The kernel would choose 127.0.0.1 for all nodes of a machine."""
    if own_host != "127.0.0.1" and is_loopback(own_host) and is_loopback(peer_host):
        connection.bind((own_host, 0))


def spare(connection: socket.socket, _peer_host: str) -> None:
    """Exempt a connection from network faults. A node without permission to set marks cannot inject them either."""
    if hasattr(socket, "SO_MARK"):
        with contextlib.suppress(PermissionError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, SPARED_MARK)
