"""Cache a scan of the host's network interfaces until the kernel reports a change."""

import asyncio
import socket
import struct
import sys
import weakref
from collections.abc import Callable

# Multicast groups from linux/rtnetlink.h.
_RTMGRP_LINK = 0x1
_RTMGRP_IPV4_IFADDR = 0x10
_RTMGRP_IPV6_IFADDR = 0x100
_RTM_NEWLINK, _RTM_DELLINK, _RTM_NEWADDR, _RTM_DELADDR = 16, 17, 20, 21
_IFLA_IFNAME, _IFLA_MASTER = 3, 10
_RT_SCOPE_LINK = 253
_HEADER = struct.Struct("=IH10xB2xBI")
"""A message's length and type, and an address's family, scope and interface."""
_LINK_HEADER_BYTES = 32
_CHANGED_FLAGS = slice(28, 32)
_ATTRIBUTE = struct.Struct("=HH")
_TASK_BRIDGES = ("nomadpy0", "docker0")


class InterfaceScan[T]:
    """Runs a blocking function whose result depends only on the interfaces and their addresses. For use by one task.

    The result must not depend on the ports of our own and Docker's bridge, which change with every container.
    """

    def __init__(self, scan: Callable[[], T]) -> None:
        self._scan = scan
        self._cached: tuple[T] | None = None
        self._events = _subscribe()
        if self._events is not None:
            weakref.finalize(self, self._events.close)

    async def current(self) -> T:
        """Return the result, which callers must not modify. Without netlink, every call scans."""
        self._expire()
        if self._cached is None:
            self._cached = (await asyncio.to_thread(self._scan),)
        return self._cached[0]

    def blocking(self) -> T:
        """Like `current`, but scan in the calling thread."""
        self._expire()
        if self._cached is None:
            self._cached = (self._scan(),)
        return self._cached[0]

    def _expire(self) -> None:
        if self._events is None or _drain(self._events):
            self._cached = None


def _subscribe() -> socket.socket | None:
    try:
        events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    except AttributeError, OSError:
        return None
    try:
        events.bind((0, _RTMGRP_LINK | _RTMGRP_IPV4_IFADDR | _RTMGRP_IPV6_IFADDR))
    except OSError:
        events.close()
        return None
    events.setblocking(False)
    return events


def _drain(events: socket.socket) -> bool:
    """Discard pending events, and return whether any could change a scan."""
    has_changed = False
    try:
        while event := events.recv(1 << 14):
            has_changed = has_changed or not _is_about_container_port(event)
    except BlockingIOError:
        return has_changed
    except OSError:
        pass  # ENOBUFS: the kernel dropped events. The next call discards the rest.
    return True


def _is_about_container_port(event: bytes) -> bool:
    """Whether an event concerns only a veth of one of _TASK_BRIDGES or of no bridge, or a veth's link-local address."""
    try:
        length, kind, family, scope, index = _HEADER.unpack_from(event)
        if length != len(event):
            return False
        if kind in (_RTM_NEWADDR, _RTM_DELADDR) and (family, scope) == (
            socket.AF_INET6,
            _RT_SCOPE_LINK,
        ):
            return socket.if_indextoname(index).startswith("veth")
        attributes = _link_attributes(event) if kind in (_RTM_NEWLINK, _RTM_DELLINK) else {}
        name = attributes.get(_IFLA_IFNAME, b"").rstrip(b"\0").decode(errors="replace")
        if name in _TASK_BRIDGES:
            # A bridge announces its features again with each new port.
            return kind == _RTM_NEWLINK and not any(event[_CHANGED_FLAGS])
        master = int.from_bytes(attributes.get(_IFLA_MASTER, b"")[:4], sys.byteorder)
        return name.startswith("veth") and (
            not master or socket.if_indextoname(master) in _TASK_BRIDGES
        )
    except OSError, struct.error:
        return False


def _link_attributes(event: bytes) -> dict[int, bytes]:
    attributes, offset = {}, _LINK_HEADER_BYTES
    while offset < len(event):
        length, kind = _ATTRIBUTE.unpack_from(event, offset)
        attributes[kind] = event[offset + _ATTRIBUTE.size : offset + length]
        offset += max((length + 3) & ~3, _ATTRIBUTE.size)
    return attributes
