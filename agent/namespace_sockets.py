"""Open sockets inside an allocation's network namespace, leaving the caller in its own namespace."""

import os
import socket

from nomadpy.runtime import libc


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
