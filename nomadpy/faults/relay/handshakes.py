"""Hold each of a caller's TCP handshakes until the relay's own handshake with the callee has an outcome.

A caller therefore sees the same connection, refusal or timeout as without a relay, and cannot send a call that would be
delivered after it has given up.
"""

import asyncio
import contextlib
import errno
import socket
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.faults.injector.packet_queue import PacketQueue
from nomadpy.faults.relay import redirect

_HEADER_BYTES = 64
_IPV6_HEADER_BYTES = 40
_SWEEP_S = 0.1
_UNCLAIMED_SWEEPS = 20
"""A count instead of a time, so that a relay that gets no CPU time does not expire connections."""

Endpoint = tuple[str, int]


class Flow(NamedTuple):
    """A connection that a caller is opening."""

    family: socket.AddressFamily
    source_port: int
    destination: Endpoint


@dataclass
class _Unclaimed:
    callee: socket.socket
    sweeps: int = 0


def flow_of(packet: bytes) -> Flow | None:
    """Return the flow of an IP packet with a TCP segment, or None if it is truncated or has IPv6 extension headers. Pure."""
    if len(packet) < _IPV6_HEADER_BYTES:
        return None
    if packet[0] >> 4 == 4:
        family = socket.AF_INET
        address = packet[16:20]
        ports = packet[(packet[0] & 15) * 4 :]
    elif packet[6] == socket.IPPROTO_TCP:
        family = socket.AF_INET6
        address = packet[24:_IPV6_HEADER_BYTES]
        ports = packet[_IPV6_HEADER_BYTES:]
    else:
        return None
    destination = socket.inet_ntop(family, address), int.from_bytes(ports[2:4])
    return Flow(family, int.from_bytes(ports[:2]), destination)


class Handshakes:
    """capacity: returns how many more connections the relay can take. Any others bypass it. Raises OSError."""

    def __init__(self, capacity: Callable[[], int]) -> None:
        self._queue = PacketQueue(redirect.QUEUE, _HEADER_BYTES)
        self._capacity = capacity
        self._pending: dict[Flow, asyncio.Task[None]] = {}
        self._unclaimed: dict[Endpoint, deque[_Unclaimed]] = {}
        self._has_work = asyncio.Event()

    async def run(self) -> None:
        """Handle handshakes until canceled."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as tasks:
            loop.add_reader(self._queue, self._read_packets, tasks)
            try:
                while await self._has_work.wait():
                    await asyncio.sleep(_SWEEP_S)
                    self._sweep()
            finally:
                loop.remove_reader(self._queue)

    def claim(self, destination: Endpoint) -> socket.socket | None:
        """Return a connection to the callee for a caller that was accepted. The redirect can change a caller's port."""
        waiting = self._unclaimed.get(destination)
        return waiting.popleft().callee if waiting else None

    def _read_packets(self, tasks: asyncio.TaskGroup) -> None:
        for packet, headers in self._queue.arrived_with_contents():
            flow = flow_of(headers)
            in_progress = len(self._pending) + sum(map(len, self._unclaimed.values()))
            if flow in self._pending:
                # This is a retransmission, and the kernel also retransmits the relay's own.
                self._queue.decide(packet, accept=False)
            elif flow is None or in_progress >= self._capacity():
                self._queue.decide(packet, accept=True)
            else:
                connecting = self._connect(flow, packet)
                self._pending[flow] = tasks.create_task(connecting, name="relay-connect")
                self._has_work.set()

    async def _connect(self, flow: Flow, packet: int) -> None:
        """Connect from the allocation's own address, so that its network policy applies."""
        mark = 0
        try:
            with contextlib.ExitStack() as on_error:
                callee = on_error.enter_context(socket.socket(flow.family))
                callee.setblocking(False)
                callee.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, redirect.OWN_MARK)
                await asyncio.get_running_loop().sock_connect(callee, flow.destination)
                on_error.pop_all()
            self._unclaimed.setdefault(flow.destination, deque()).append(_Unclaimed(callee))
            mark = redirect.REDIRECT_MARK
        except ConnectionError:
            mark = redirect.REFUSED_MARK
        except OSError as error:
            if error.errno != errno.ETIMEDOUT:
                mark = redirect.UNREACHABLE_MARK
        finally:
            del self._pending[flow]
            self._queue.decide(packet, accept=bool(mark), mark=mark)

    def _sweep(self) -> None:
        """Stop connecting for the callers that have given up, and close the connections that were opened for them."""
        if self._pending:
            ports = redirect.connecting_ports()
            for flow, connecting in self._pending.items():
                if flow.source_port not in ports:
                    connecting.cancel()
        for destination, waiting in list(self._unclaimed.items()):
            for entry in waiting:
                entry.sweeps += 1
            while waiting and waiting[0].sweeps > _UNCLAIMED_SWEEPS:
                waiting.popleft().callee.close()
            if not waiting:
                del self._unclaimed[destination]
        if not (self._pending or self._unclaimed):
            self._has_work.clear()
