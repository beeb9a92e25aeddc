"""Open sockets inside an allocation's network namespace, leaving the caller in its own namespace."""

from __future__ import annotations

import ctypes
import os
import socket

_NEW_NETWORK = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


def socket_in(namespace: str, family: int, kind: int) -> socket.socket:
    """A socket in the namespace at this path; "" is the caller's own. Takes some microseconds. Raises OSError."""
    if not namespace:
        return socket.socket(family, kind)
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        there = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
        try:
            _enter(there)
        finally:
            os.close(there)
        try:
            return socket.socket(family, kind)
        finally:
            try:
                _enter(home)
            except OSError:
                # Otherwise, every socket that this thread opens would be in a task's network.
                os._exit(1)
    finally:
        os.close(home)


def _enter(namespace: int) -> None:
    if _libc.setns(namespace, _NEW_NETWORK) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
