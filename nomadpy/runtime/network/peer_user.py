"""Identify the user at the other end of a loopback TCP connection, with Linux's sock_diag."""

import socket
import struct
from collections.abc import Collection
from typing import Protocol

_NETLINK_SOCK_DIAG, _BY_FAMILY, _REQUEST = 4, 20, 1
_ANY_STATE = 0xFFFFFFFF
_NO_COOKIE = b"\xff" * 8
_UID_OFFSET = 16 + 64
"""The netlink header, and the fields of `inet_diag_msg` before `idiag_uid`. The inode follows it."""


class Connected(Protocol):
    """A socket, or asyncio's view of one."""

    @property
    def family(self) -> int: ...

    def getsockname(self) -> tuple[str, int]: ...

    def getpeername(self) -> tuple[str, int]: ...


def is_peer_among(connection: Connected, uids: Collection[int]) -> bool:
    """Return whether the peer's socket belongs to one of these users. One that cannot be found belongs to none of them."""
    family = connection.family
    try:
        peer, own = connection.getpeername(), connection.getsockname()
        addresses = (socket.inet_pton(family, end[0]).ljust(16, b"\0") for end in (peer, own))
        query = struct.pack("=BBxxI", family, socket.IPPROTO_TCP, _ANY_STATE)
        query += struct.pack("!HH16s16sI8s", peer[1], own[1], *addresses, 0, _NO_COOKIE)
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(struct.pack("=IHHII", 16 + len(query), _BY_FAMILY, _REQUEST, 0, 0) + query)
            reply = kernel.recv(1024)
    except OSError:
        return False
    if struct.unpack_from("=H", reply, 4)[0] != _BY_FAMILY:
        return False
    uid, inode = struct.unpack_from("=II", reply, _UID_OFFSET)
    # A socket that its owner has closed reports UID 0, and no inode.
    return bool(inode) and uid in uids
