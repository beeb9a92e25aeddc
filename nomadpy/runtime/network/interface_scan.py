"""Cache a scan of the host's network interfaces until the kernel reports a change."""

from __future__ import annotations

import asyncio
import socket
import weakref
from collections.abc import Callable
from typing import Generic, TypeVar

_T = TypeVar("_T")

# Multicast groups from linux/rtnetlink.h.
_RTMGRP_LINK = 0x1
_RTMGRP_IPV4_IFADDR = 0x10
_RTMGRP_IPV6_IFADDR = 0x100


class InterfaceScan(Generic[_T]):
    """Runs a blocking function whose result depends only on the interfaces and their addresses. For use by one task."""

    def __init__(self, scan: Callable[[], _T]) -> None:
        self._scan = scan
        self._cached: tuple[_T] | None = None
        self._events = _subscribe()
        if self._events is not None:
            weakref.finalize(self, self._events.close)

    async def current(self) -> _T:
        """Return the result, which callers must not modify. Without netlink, every call scans."""
        if self._events is None or _drain(self._events):
            self._cached = None
        if self._cached is None:
            self._cached = (await asyncio.to_thread(self._scan),)
        return self._cached[0]


def _subscribe() -> socket.socket | None:
    try:
        events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    except (AttributeError, OSError):
        return None
    try:
        events.bind((0, _RTMGRP_LINK | _RTMGRP_IPV4_IFADDR | _RTMGRP_IPV6_IFADDR))
    except OSError:
        events.close()
        return None
    events.setblocking(False)
    return events


def _drain(events: socket.socket) -> bool:
    """Discard pending events, and return whether there were any."""
    has_changed = False
    try:
        while events.recv(1):
            has_changed = True
    except BlockingIOError:
        return has_changed
    except OSError:
        pass  # ENOBUFS: the kernel dropped events. The next call discards the rest.
    return True
