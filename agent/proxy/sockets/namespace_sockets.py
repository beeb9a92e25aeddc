"""Connect to a local instance from its client's address."""

import errno
import os
import socket
from typing import TYPE_CHECKING

from nomadpy.agent.namespace_sockets import socket_in

if TYPE_CHECKING:
    from nomadpy.agent.proxy.table import LocalInstance

__all__ = ["socket_in"]

MARK = 0x6E700000
"""The packet mark, connection mark and routing table of the connections that `dial_as` opens."""
_IP_BIND_ADDRESS_NO_PORT = 24


def can_preserve(client: str) -> bool:
    """Whether an instance can be shown this address. Applications trust loopback, so they never see it."""
    return bool(client) and ":" not in client and not client.startswith(("127.", "0."))


def dial_as(client: str, instance: LocalInstance, kind: int) -> socket.socket:
    """Start connecting to a local instance from the address `client`. Raises OSError.

    controller/return_routes.py routes the replies back inside the namespace, without the host's routes or firewall.
    """
    sock = socket_in(instance.namespace_path, socket.AF_INET, kind | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        sock.setsockopt(socket.SOL_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
        sock.bind((client, 0))
        code = sock.connect_ex((instance.address, instance.port))
        if code not in (0, errno.EINPROGRESS):
            raise OSError(code, os.strerror(code))
    except BaseException:
        sock.close()
        raise
    return sock
