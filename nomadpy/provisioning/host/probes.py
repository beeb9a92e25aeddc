"""Send and receive the packets that show which addresses and ports hosts reach each other on.

A TCP listener greets with a random name, so another machine with the same private address is not mistaken for it. UDP
probes get no reply. A raw socket records them after they pass the firewall, which also works on a port that a tunnel holds.
"""

from __future__ import annotations

import array
import contextlib
import select
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nomadpy.provisioning.host.process import Report

TIMEOUT_S = 3.5
"""Long enough for two retransmissions of a lost SYN."""
_LISTEN_S = 90
"""After a connection is lost without notice, a rerun finds the ports free again this much later."""
_MTUS = (576, 1280, 1360, 1380, 1400, 1420, 1440, 1450, 1460, 1480, 1492, 1500, 8500, 8896, 9000)
_ROUNDS = 3
_IP_HEADER_BYTES = {socket.AF_INET: 20, socket.AF_INET6: 40}
_UDP_HEADER_BYTES = 8
_MAX_ARRIVALS = 10_000
_IP_MTU_DISCOVER, _IP_PMTUDISC_PROBE, _SO_ATTACH_FILTER, _SO_RCVBUFFORCE = 10, 3, 26, 33
_IPV6_MTU_DISCOVER = 23

_receivers: list[_Receiver] = []


class _Receiver(threading.Thread):
    """arrivals: the size of the largest packet and its source address, by the number of the probe."""

    def __init__(self, name: str, ports: list[int], *, ipv6_only: bool) -> None:
        super().__init__(daemon=True)
        self.arrivals: dict[int, tuple[int, str]] = {}
        self.is_done = threading.Event()
        self.listeners: dict[int, socket.socket] = {}
        self._greeting = name.encode()
        has_ipv6 = socket.has_dualstack_ipv6()
        families = [socket.AF_INET, socket.AF_INET6] if has_ipv6 else [socket.AF_INET]
        self._raw = [_raw_socket(family, self._greeting) for family in families]
        for port in ports:
            with contextlib.suppress(OSError):
                self.listeners[port] = socket.create_server(
                    ("", port), family=families[-1], dualstack_ipv6=has_ipv6 and not ipv6_only
                )

    def run(self) -> None:
        sockets = [*self._raw, *self.listeners.values()]
        deadline = time.monotonic() + _LISTEN_S  # noqa: TID251
        with contextlib.ExitStack() as stack:
            for sock in sockets:
                stack.enter_context(sock).setblocking(False)
            while time.monotonic() < deadline:  # noqa: TID251
                is_done = self.is_done.is_set()
                ready = select.select(sockets, [], [], 0.1)[0]
                if is_done and set(self._raw).isdisjoint(ready):
                    return
                for sock in ready:
                    with contextlib.suppress(OSError):
                        self._serve(sock)

    def _serve(self, sock: socket.socket) -> None:
        if sock not in self._raw:
            with sock.accept()[0] as connection:
                connection.sendall(self._greeting)
            return
        packet, (source, *_) = sock.recvfrom(1 << 16)
        _, greeting, rest = packet.partition(self._greeting)
        if greeting and len(self.arrivals) < _MAX_ARRIVALS:
            number = int.from_bytes(rest[:4])
            size = len(packet) + _IP_HEADER_BYTES[sock.family] - _visible_header_bytes(sock.family)
            self.arrivals[number] = max(self.arrivals.get(number, (0, "")), (size, source))


def listen(report: Report, name: str, ports: list[int], *, ipv6_only: bool = False) -> list[int]:
    """Receive probes until `collect` is called or the session ends. Returns the TCP ports that were free."""
    collect(report)
    receiver = _Receiver(name, ports, ipv6_only=ipv6_only)
    receiver.start()
    _receivers.append(receiver)
    return list(receiver.listeners)


def collect(_report: Report) -> list[tuple[int, int, str]] | None:
    """Stop listening. Returns each UDP probe's number, size and source, or None if this session was not listening."""
    if not _receivers:
        return None
    receiver = _receivers.pop()
    receiver.is_done.set()
    receiver.join()
    return [(number, *arrival) for number, arrival in receiver.arrivals.items()]


def send(
    _report: Report, tcp: list[tuple[int, str, int, str]], udp: list[tuple[int, str, int, str]]
) -> list[tuple[int, str]]:
    """Send probes, each given as a number, address, port and name. A TCP probe without a name accepts any listener.

    Returns the number and local address of each TCP probe that succeeded.
    """
    with ThreadPoolExecutor(256) as pool:
        sources = pool.map(lambda probe: _connect(*probe[1:]), tcp)
        list(pool.map(lambda probe: _send_datagrams(*probe), udp))
        return [(probe[0], source) for probe, source in zip(tcp, sources, strict=True) if source]


def _connect(address: str, port: int, name: str) -> str:
    with contextlib.suppress(OSError), socket.create_connection((address, port), TIMEOUT_S) as sock:
        if not name or sock.recv(len(name)) == name.encode():
            return str(sock.getsockname()[0])
    return ""


def _send_datagrams(number: int, address: str, port: int, name: str) -> None:
    if ":" in address:
        family, option = socket.AF_INET6, (socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER)
    else:
        family, option = socket.AF_INET, (socket.IPPROTO_IP, _IP_MTU_DISCOVER)
    header_bytes = _IP_HEADER_BYTES[family] + _UDP_HEADER_BYTES
    # A kernel without IPv6 cannot create the socket, so the probe does not arrive.
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        # This forbids fragmentation, and needs no ICMP, which providers' firewalls often drop.
        sock.setsockopt(*option, _IP_PMTUDISC_PROBE)
        for mtu in _MTUS * _ROUNDS:
            payload = (name.encode() + number.to_bytes(4)).ljust(mtu - header_bytes)
            with contextlib.suppress(OSError):
                sock.sendto(payload, (address, port))
            time.sleep(0.005)  # noqa: TID251


def _visible_header_bytes(family: socket.AddressFamily) -> int:
    """Return how much of the IP header a raw socket receives."""
    return _IP_HEADER_BYTES[family] if family == socket.AF_INET else 0


def _raw_socket(family: socket.AddressFamily, prefix: bytes) -> socket.socket:
    """Return a socket for UDP packets whose payload starts like `prefix`, so that a busy tunnel cannot flood it."""
    load_word, jump_if_equal, keep_bytes = 0x20, 0x15, 0x06
    steps = (
        (load_word, 0, 0, _visible_header_bytes(family) + _UDP_HEADER_BYTES),
        (jump_if_equal, 0, 1, int.from_bytes(prefix[:4])),
        (keep_bytes, 0, 0, 1 << 16),
        (keep_bytes, 0, 0, 0),
    )
    code = array.array("B", b"".join(struct.pack("HBBI", *step) for step in steps))
    sock = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_UDP)
    program = struct.pack("HP", len(steps), code.buffer_info()[0])
    sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
    with contextlib.suppress(PermissionError):  # An unprivileged container keeps the default.
        sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 8 << 20)
    return sock
