"""List and abort the TCP connections of a network namespace, with sock_diag(7). All functions block and raise OSError.

A forged reset needs the exact sequence number, which an idle connection does not reveal. `ss --kill` uses this same
interface, but would cost a process per namespace.
"""

import errno
import math
import os
import socket
import struct
from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.network.netlink import split_events

FAULT_RESET_DSCP = 3
"""Marks the resets of an injected fault, so that connection holds do not drop them. RFC 2474 reserves this value for local use."""

# From linux/netlink.h, sock_diag.h, inet_diag.h and tcp.h.
_NETLINK_SOCK_DIAG = 4
_ERROR, _DONE, _LIST, _DESTROY = 2, 3, 20, 21
_REQUEST, _ACK, _DUMP = 0x1, 0x4, 0x300
_ESTABLISHED, _SYN_SENT, _FIN_WAIT1, _FIN_WAIT2 = 1, 2, 4, 5
_STATES = sum(1 << state for state in (_ESTABLISHED, _SYN_SENT, _FIN_WAIT1, _FIN_WAIT2))
"""In any other state, the peer has closed the connection, and its last data may still be unread."""
_INFO = 2
_HEADER = struct.Struct("=IHHII")
_QUERY = struct.Struct("=BBBxI48s")
_MESSAGE = struct.Struct("=BBxB48s20x")
_SOCKET_ID = struct.Struct("!HH16s16s")
_ATTRIBUTE = struct.Struct("=HH")
_LAST_RECEIVED_MS = struct.Struct("=52xII")
_TIMEOUT_S = 10.0

Address = tuple[str, int]


class TcpSocket(NamedTuple):
    """quiet_s: the time since the peer last sent anything. key: includes a cookie, so it never matches a later socket."""

    namespace: str
    local: Address
    peer: Address
    quiet_s: float
    family: int = socket.AF_INET
    key: bytes = b""


def list_sockets(namespace: str) -> Iterator[TcpSocket]:
    """Yield the connections that wait for their peer. namespace: its path, or "" for the host's."""
    for family in (socket.AF_INET, socket.AF_INET6):
        for message in _call(namespace, _LIST, _DUMP, family, b""):
            _, state, retransmits, key = _MESSAGE.unpack_from(message)
            local_port, peer_port, local, peer = _SOCKET_ID.unpack_from(key)
            if state == _SYN_SENT:
                quiet_s = math.inf if retransmits else 0.0
            elif info := _attribute(message, _INFO):
                quiet_s = min(_LAST_RECEIVED_MS.unpack_from(info)) / 1000
            else:
                continue  # No process has it open.
            ends = (_text(family, local), local_port), (_text(family, peer), peer_port)
            yield TcpSocket(namespace, *ends, quiet_s, family, key)


def abort(sock: TcpSocket) -> None:
    """Give the socket's owner ECONNABORTED and its peer a reset. A socket that has closed is not an error."""
    try:
        list(_call(sock.namespace, _DESTROY, _ACK, sock.family, sock.key))
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ESTALE):
            raise


def _call(namespace: str, kind: int, flags: int, family: int, key: bytes) -> Iterator[bytes]:
    query = _QUERY.pack(family, socket.IPPROTO_TCP, 1 << _INFO - 1, _STATES, key)
    with socket_in(namespace, socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as netlink:
        netlink.settimeout(_TIMEOUT_S)
        netlink.send(_HEADER.pack(_HEADER.size + len(query), kind, _REQUEST | flags, 0, 0) + query)
        while True:
            for reply_kind, message in split_events(netlink.recv(1 << 16)):
                if reply_kind not in (_ERROR, _DONE):
                    yield message[_HEADER.size :]
                elif code := -struct.unpack_from("=i", message, _HEADER.size)[0]:
                    raise OSError(code, os.strerror(code))
                else:
                    return


def _attribute(message: bytes, wanted: int) -> bytes:
    offset = _MESSAGE.size
    while offset + _ATTRIBUTE.size <= len(message):
        length, kind = _ATTRIBUTE.unpack_from(message, offset)
        if kind == wanted:
            return message[offset + _ATTRIBUTE.size : offset + length]
        offset += max((length + 3) & ~3, _ATTRIBUTE.size)
    return b""


def _text(family: int, address: bytes) -> str:
    """Java and other runtimes connect to IPv4 addresses with IPv6 sockets."""
    if family == socket.AF_INET:
        return socket.inet_ntoa(address[:4])
    return socket.inet_ntop(family, address).removeprefix("::ffff:")
