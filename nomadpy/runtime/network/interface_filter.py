"""Make the kernel drop a listening socket's packets unless they arrive on chosen interfaces.

Binding an address is not enough to stay on the host, because Linux accepts packets for any of its addresses on any interface.
Unlike a source address, the interface cannot be forged by another host.
"""

import array
import contextlib
import socket
import struct
import weakref
from collections.abc import Sequence

_SO_ATTACH_FILTER = 26
# Classic BPF, from linux/filter.h. An instruction is (operation, skip if true, skip if false, operand).
_INSTRUCTION = struct.Struct("HBBI")
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_INTERFACE_INDEX = 0xFFFFF000 + 8  # SKF_AD_OFF + SKF_AD_IFINDEX
_WHOLE_PACKET = 0xFFFFFFFF
_filtered: weakref.WeakKeyDictionary[socket.socket, None] = weakref.WeakKeyDictionary()


def accept_only_from(listening: socket.socket, interface_indexes: Sequence[int]) -> None:
    """Replace the socket's filter. Connections inherit it. Linux only; raises OSError."""
    program = [(_LOAD, 0, 0, _INTERFACE_INDEX)]
    for index in interface_indexes:
        program += [(_JUMP_IF_EQUAL, 0, 1, index), (_RETURN, 0, 0, _WHOLE_PACKET)]
    program.append((_RETURN, 0, 0, 0))
    code = array.array("B", b"".join(_INSTRUCTION.pack(*step) for step in program))
    pointer, _ = code.buffer_info()
    listening.setsockopt(
        socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(program), pointer)
    )
    _filtered[listening] = None


def filtered_addresses() -> set[tuple[str, int]]:
    """Return the addresses and ports of this process's open sockets that have a filter."""
    addresses = set()
    for reference in _filtered.keyrefs():
        if (listening := reference()) is not None:
            with contextlib.suppress(OSError):
                addresses.add(listening.getsockname()[:2])
    return addresses
