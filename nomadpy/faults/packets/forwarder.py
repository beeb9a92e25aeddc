"""The packet forwarder, which owns the TUN device that is each host's only interface.

It is a separate process because the kit's worker threads would hold the GIL and delay every packet. It reads one JSON
command per line on stdin and replies on stdout. It exits when stdin closes, even if the kit was killed, which also
removes the devices.
"""

import fcntl
import heapq
import os
import selectors
import signal
import struct

import msgspec

from nomadpy.faults.packets.corruption import is_ipv4
from nomadpy.faults.packets.links import Counters, Line, Link
from nomadpy.runtime import libc
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy

MTU = 1500
BURST = 64
"""The maximum number of packets to read from one host before serving the others."""

_TUNSETIFF = 0x400454CA
_IFF_TUN, _IFF_NO_PI = 0x0001, 0x1000


class Port(msgspec.Struct, frozen=True):
    """A device to create. number: the host number. namespace: the namespace file, or "" for the current one."""

    number: int
    address: str
    device: str
    namespace: str = ""


class Setup(msgspec.Struct, frozen=True):
    """The first line on stdin."""

    ports: list[Port]


class Table(msgspec.Struct, frozen=True):
    """Each later line on stdin: (sender, receiver, faults) for every faulty link.

    flush: deliver in-flight packets now. seed: a new random seed, or "" to keep the current one.
    """

    links: list[tuple[int, int, Link]]
    flush: bool = False
    seed: str = ""


class Forwarder:
    """Reads packets from every device and routes them by destination address."""

    def __init__(self, setup: Setup) -> None:
        self._entropy = SeededEntropy("")
        self._clock = SystemClock()
        self.counters = Counters()
        self._devices: dict[bytes, tuple[int, int]] = {}
        self._lines: dict[tuple[int, int], Line] = {}
        # (delivery time, sequence number, destination device, packet)
        self._waiting: list[tuple[float, int, int, bytes]] = []
        self._order = 0
        self._selector = selectors.DefaultSelector()
        for port in setup.ports:
            device = open_tun(port)
            address = bytes(int(part) for part in port.address.split("."))
            self._devices[address] = (port.number, device)
            self._selector.register(device, selectors.EVENT_READ, port.number)
        self._commands = bytearray()
        os.set_blocking(0, False)
        self._selector.register(0, selectors.EVENT_READ, 0)

    def run(self) -> None:
        """Forward packets until stdin closes."""
        while True:
            wait_s = self._deliver()
            for key, _ in self._selector.select(wait_s):
                if key.fd == 0:
                    if not self._run_commands():
                        return
                else:
                    self._read_packets(key.fd, key.data)

    def _read_packets(self, device: int, sender: int) -> None:
        now = self._clock.monotonic() if self._lines else 0.0
        for _ in range(BURST):
            try:
                packet = os.read(device, MTU + 100)
            except BlockingIOError:
                return
            if not is_ipv4(packet):
                continue
            receiver, target = self._devices.get(packet[16:20], (0, -1))
            if target < 0:
                continue
            line = self._lines.get((sender, receiver))
            if line is None:
                self._write_packet(target, packet)
                continue
            for arrival_time, arriving in line.arrivals(packet, now):
                if arrival_time <= now:
                    self._write_packet(target, arriving)
                else:
                    self._order += 1
                    heapq.heappush(self._waiting, (arrival_time, self._order, target, arriving))

    def _deliver(self) -> float | None:
        """Deliver due packets. Return the time until the next one, or None."""
        while self._waiting:
            now = self._clock.monotonic()
            if self._waiting[0][0] > now:
                return self._waiting[0][0] - now
            _, _, target, packet = heapq.heappop(self._waiting)
            self._write_packet(target, packet)
        return None

    def _write_packet(self, device: int, packet: bytes) -> None:
        try:
            os.write(device, packet)
        except OSError:
            # The receiver's queue is full or its device is not up yet: dropped, as a switch would.
            self.counters.dropped += 1
        else:
            self.counters.passed += 1

    # -- commands -----------------------------------------------------------------------------------------------

    def _run_commands(self) -> bool:
        """Execute commands from stdin. Return False at EOF."""
        try:
            piece = os.read(0, 65536)
        except BlockingIOError:
            return True
        if not piece:
            return False
        self._commands += piece
        while (end := self._commands.find(b"\n")) >= 0:
            table = msgspec.json.decode(bytes(self._commands[:end]), type=Table)
            del self._commands[: end + 1]
            self._change(table)
            answer(self.counters)
        return True

    def _change(self, table: Table) -> None:
        lines = {}
        if table.seed:
            self._entropy = SeededEntropy(table.seed)
            self._lines = {}
        for sender, receiver, link in table.links:
            known = self._lines.get((sender, receiver))
            if known is not None and known.link == link:
                lines[sender, receiver] = known
            else:
                lines[sender, receiver] = Line(link, self._entropy, self.counters)
        self._lines = lines
        if table.flush:
            while self._waiting:
                _, _, target, packet = heapq.heappop(self._waiting)
                self._write_packet(target, packet)


def open_tun(port: Port) -> int:
    """Create a port's device in its namespace, and return its non-blocking descriptor. Raises OSError."""
    home = os.open("/proc/self/ns/net", os.O_RDONLY)
    try:
        if port.namespace:
            target_fd = os.open(port.namespace, os.O_RDONLY)
            libc.setns(target_fd, libc.CLONE_NEWNET)
            os.close(target_fd)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        request = struct.pack("16sH22x", port.device.encode(), _IFF_TUN | _IFF_NO_PI)
        fcntl.ioctl(device, _TUNSETIFF, request)
    finally:
        libc.setns(home, libc.CLONE_NEWNET)
        os.close(home)
    return device


def answer(value: msgspec.Struct) -> None:
    """Write one line to stdout."""
    os.write(1, msgspec.json.encode(value) + b"\n")


def main() -> None:
    """Read the setup, create the devices, report readiness and forward packets."""
    # Ignore Ctrl-C, because the kit may need the network to stop its nodes gracefully.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    first = bytearray()
    while not first.endswith(b"\n"):
        # Read one byte at a time to avoid consuming the next line.
        piece = os.read(0, 1)
        if not piece:
            return
        first += piece
    forwarder = Forwarder(msgspec.json.decode(bytes(first), type=Setup))
    answer(forwarder.counters)
    forwarder.run()


if __name__ == "__main__":
    main()
