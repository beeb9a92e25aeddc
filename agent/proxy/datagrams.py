"""Relay UDP datagrams. Each client sticks to one instance until the flow has been idle for a while."""

import asyncio
import functools
import socket
import struct
from collections.abc import Callable

from nomadpy.agent.proxy.services import Service
from nomadpy.agent.proxy.sockets.namespace_sockets import can_preserve, dial_as
from nomadpy.models.nodes.proxy import ProxiedInstance
from nomadpy.runtime.event_loop.relay_selector import READ, RelaySelector

SILENT_S = 60.0
"""How long an idle client stays pinned to its instance."""
MAX_FLOWS = 10_000
"""The maximum number of concurrent clients per listener. Datagrams from additional clients are dropped."""
MAX_AT_ONCE = 64
MAX_DATAGRAM = 65_535
_SPACE = socket.CMSG_SPACE(20)

Address = tuple[str, int] | tuple[str, int, int, int]


class Flow:
    """A client and its instance. came_to: the node address that the client used, as ancillary data for replies."""

    __slots__ = ("came_to", "client", "ended", "instance", "responded", "sock", "used_s")

    def __init__(
        self,
        client: Address,
        instance: ProxiedInstance,
        sock: socket.socket,
        ended: Callable[[], None],
    ) -> None:
        self.client = client
        self.instance = instance
        self.sock = sock
        self.ended = ended
        self.came_to: list[tuple[int, int, bytes]] = []
        self.used_s = 0.0
        self.responded = True


class Datagrams:
    """The clients of one listening socket."""

    def __init__(
        self, sock: socket.socket, service: Callable[[], Service], selector: RelaySelector
    ) -> None:
        self._sock = sock
        self._service = service
        self._selector = selector
        self._loop = asyncio.get_running_loop()
        self._flows: dict[Address, Flow] = {}
        self._sweep = self._loop.call_later(SILENT_S / 4, self._drop_idle)
        # A reply must come from the address that was queried, even if the socket is bound to all addresses.
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        selector.handle(sock.fileno(), READ, self._from_clients)

    def close(self) -> None:
        """Forget all clients. The socket stays open."""
        self._sweep.cancel()
        self._selector.drop(self._sock.fileno())
        for flow in list(self._flows.values()):
            self._end(flow)

    def _from_clients(self, _: int) -> None:
        for _turn in range(MAX_AT_ONCE):
            try:
                data, ancillary, _flags, client = self._sock.recvmsg(MAX_DATAGRAM, _SPACE)
            except BlockingIOError:
                return
            except OSError:
                # A client that did not accept a reply.
                continue
            service = self._service()
            flow = self._flow(service, client)
            if flow is None:
                service.stats.refused += 1
                continue
            flow.used_s = self._loop.time()
            flow.came_to = [_reply_source(*item) for item in ancillary]
            service.stats.bytes_in += len(data)
            if flow.responded:
                service.stats.requests += 1
                flow.responded = False
            try:
                flow.sock.send(data)
            except BlockingIOError:
                continue
            except OSError:
                self._failed(service, flow)

    def _flow(self, service: Service, client: Address) -> Flow | None:
        flow = self._flows.get(client)
        if flow is not None:
            if any(candidate.id == flow.instance.id for candidate in service.spec.instances):
                return flow
            # The instance is gone, and there is no session state to keep the client pinned to it.
            self._end(flow)
        where = f"{client[0]} {client[1]}"
        instance = service.choose_for(where, client[0]) if len(self._flows) < MAX_FLOWS else None
        if instance is None:
            return None
        family = socket.AF_INET6 if ":" in instance.address else socket.AF_INET
        if (local := service.around.preserving.get(instance.id)) and can_preserve(client[0]):
            try:
                sock = dial_as(client[0], local, socket.SOCK_DGRAM)
            except OSError:
                service.failed(instance)
                return None
            return self._begin(service, client, instance, sock)
        try:
            sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        except OSError:
            # The process is out of file descriptors, which must not count against the instance.
            return None
        try:
            sock.connect((instance.address, instance.port))
        except OSError:
            sock.close()
            service.failed(instance)
            return None
        return self._begin(service, client, instance, sock)

    def _begin(
        self, service: Service, client: Address, instance: ProxiedInstance, sock: socket.socket
    ) -> Flow:
        flow = self._flows[client] = Flow(client, instance, sock, service.begin(instance))
        self._selector.handle(sock.fileno(), READ, functools.partial(self._from_instance, flow))
        return flow

    def _from_instance(self, flow: Flow, _events: int) -> None:
        service = self._service()
        for _ in range(MAX_AT_ONCE):
            try:
                data = flow.sock.recv(MAX_DATAGRAM)
            except BlockingIOError:
                return
            except OSError:
                self._failed(service, flow)
                return
            flow.used_s, flow.responded = self._loop.time(), True
            service.stats.bytes_out += len(data)
            try:
                self._sock.sendmsg([data], flow.came_to, 0, flow.client)
            except OSError:
                # Datagrams can be lost anyway.
                continue

    def _failed(self, service: Service, flow: Flow) -> None:
        """The instance's port is closed: the client's next datagram goes elsewhere."""
        self._end(flow)
        service.failed(flow.instance)
        self._selector.attend()

    def _end(self, flow: Flow) -> None:
        if self._flows.pop(flow.client, None) is not None:
            self._selector.drop(flow.sock.fileno())
            flow.sock.close()
            flow.ended()

    def _drop_idle(self) -> None:
        oldest_s = self._loop.time() - SILENT_S
        for flow in [
            candidate for candidate in self._flows.values() if candidate.used_s < oldest_s
        ]:
            self._end(flow)
        self._sweep = self._loop.call_later(SILENT_S / 4, self._drop_idle)


def _reply_source(level: int, kind: int, data: bytes) -> tuple[int, int, bytes]:
    """Turn a datagram's destination address into the source address for its reply."""
    if level == socket.IPPROTO_IP:
        _interface, local, _header = struct.unpack("i4s4s", data)
        return level, kind, struct.pack("i4s4s", 0, local, bytes(4))
    return level, kind, data[:16] + bytes(4)
