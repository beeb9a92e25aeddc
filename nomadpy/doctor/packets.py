"""Send single probes from the host's or a task's network namespace. Each blocks, and returns an error message or ""."""

import os
import socket
import struct

from nomadpy.agent.dns.settings import PORT
from nomadpy.agent.namespace_sockets import socket_in

HOST = ""
"""The caller's own namespace."""
ATTEMPTS = 3
ATTEMPT_S = 1.0
_QUERY = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + b"\6doctor\7service\5nomad\0\0\1\0\1"
"""An A query that the node answers itself, so the result does not depend on upstream servers."""
_ECHO_REQUEST = 0x0800
_SOL_RAW, _ICMP_FILTER = 255, 1


def connect(namespace: str, address: str, port: int, *, needs_listener: bool = True) -> str:
    """Open a TCP connection. Without `needs_listener`, a reset also shows that packets pass."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket_in(namespace, family, socket.SOCK_STREAM) as sock:
            sock.settimeout(ATTEMPTS * ATTEMPT_S)
            sock.connect((address, port))
    except OSError as error:
        if needs_listener or not isinstance(error, ConnectionRefusedError):
            return _reason(error)
    return ""


def query_dns(namespace: str, address: str) -> str:
    """Query an IPv4 DNS server over UDP. Any response counts."""
    try:
        with socket_in(namespace, socket.AF_INET, socket.SOCK_DGRAM) as sock:
            return _exchange(sock, (address, PORT), _QUERY)
    except OSError as error:
        return _reason(error)


def ping(namespace: str, address: str) -> str:
    """Send an ICMP echo request to an IPv4 address. Needs root."""
    identifier = os.getpid() & 0x7FFF
    request = struct.pack("!4H", _ECHO_REQUEST, 0xFFFF - _ECHO_REQUEST - identifier, identifier, 0)
    try:
        with socket_in(namespace, socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as sock:
            # Receive only echo replies, which have type 0.
            sock.setsockopt(_SOL_RAW, _ICMP_FILTER, ~1)
            return _exchange(sock, (address, 0), request)
    except OSError as error:
        return _reason(error)


def _exchange(sock: socket.socket, target: tuple[str, int], request: bytes) -> str:
    sock.settimeout(ATTEMPT_S)
    sock.connect(target)
    for _ in range(ATTEMPTS):
        sock.send(request)
        try:
            # Before it was connected, a raw socket may have queued replies to other probes.
            while sock.recvfrom(512)[1][0] != target[0]:
                pass
        except TimeoutError:
            continue
        return ""
    return "timed out"


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
