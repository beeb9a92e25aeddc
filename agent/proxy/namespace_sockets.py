"""Open sockets inside an allocation's network namespace, leaving the caller in its own namespace."""

from __future__ import annotations

import errno
import os
import socket
from typing import TYPE_CHECKING

from nomadpy.runtime import libc

if TYPE_CHECKING:
    from nomadpy.agent.proxy.table import LocalInstance

__all__ = ["socket_in"]

MARK = 0x6E700000
"""The packet mark, connection mark and routing table of the connections that `dial_as` opens."""
_IP_BIND_ADDRESS_NO_PORT = 24


def socket_in(namespace: str, family: int, kind: int, protocol: int = 0) -> socket.socket:
    """Create a socket in the namespace at this path, or the caller's for "". Takes microseconds. Raises OSError."""
    if not namespace:
        return socket.socket(family, kind, protocol)
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        target_fd = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
        try:
            libc.setns(target_fd, libc.CLONE_NEWNET)
        finally:
            os.close(target_fd)
        try:
            return socket.socket(family, kind, protocol)
        finally:
            try:
                libc.setns(home, libc.CLONE_NEWNET)
            except OSError:
                # Otherwise, every socket that this thread opens would be in a task's network.
                os._exit(1)
    finally:
        os.close(home)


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
