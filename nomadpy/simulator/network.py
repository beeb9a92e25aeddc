"""A simulated network with seeded delays, partitions, broken connections and crashes.

As with TCP, a stream delivers bytes in order and loses them only by disconnecting. A blocked link holds data in flight. Its
connections break after `give_up_s`, and a dial across it, or to a powered-off host, fails after `dial_s`. Both match the real
network's timeouts.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable

from nomadpy.pki.roles import Identity, admitted
from nomadpy.rpc.network import Accept, ByteStream
from nomadpy.rpc.tls_network import HANDSHAKE_TIMEOUT_S
from nomadpy.rpc.tls_stream import UNHEARD_MS
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import PermissionDeniedError, UnreachableError
from nomadpy.simulator.loop import process_of

_LOW_WATER = 64 << 10
_FIRST_PORT = 20000


class SimNetwork:
    """All hosts and the links between them. `delay_s` is the range of the one-way delay, sampled for every write."""

    def __init__(
        self,
        entropy: Entropy,
        *,
        delay_s: tuple[float, float] = (0.0005, 0.002),
        dial_s: float = HANDSHAKE_TIMEOUT_S,
        give_up_s: float = UNHEARD_MS / 1000,
    ) -> None:
        self.delay_s = delay_s
        self.dial_s = dial_s
        self.give_up_s = give_up_s
        self.bytes_sent = 0
        self.handshake: Callable[[str, str], Identity] | None = None
        """Returns who the second host is to the first, or raises PermissionDeniedError. None trusts every host."""
        self._entropy = entropy
        self._hosts: dict[str, HostNetwork] = {}
        self._without_power: dict[str, None] = {}
        self._blocked: dict[tuple[str, str], None] = {}
        self._slow: dict[tuple[str, str], tuple[float, float]] = {}
        self._connections: dict[_Connection, None] = {}
        self._next_port = _FIRST_PORT

    def host(
        self,
        name: str,
        *,
        role: str = "server",
        region: str = "global",
        federated: tuple[str, ...] = (),
    ) -> HostNetwork:
        """Return one host's network. `name` is its address without the port. Each restart gets a new instance."""
        identity = Identity(role=role, region=region, name=f"{role}.{region}.nomad")
        host = HostNetwork(self, name, identity, federated)
        self._hosts[name] = host
        self._without_power.pop(name, None)
        return host

    # ---- faults

    def block(self, source: str, target: str) -> None:
        """Block traffic from `source` to `target`, in that direction only."""
        if (source, target) in self._blocked:
            return
        self._blocked[source, target] = None
        for connection in list(self._connections):
            if {connection.dialer.host, connection.acceptor.host} == {source, target}:
                connection.limit_life(self.give_up_s)

    def unblock(self, source: str, target: str) -> None:
        """Restore the link, and deliver the data that it held."""
        self._blocked.pop((source, target), None)
        for connection in list(self._connections):
            for end in (connection.dialer, connection.acceptor):
                if (end.host, end.other.host) == (source, target):
                    end.flush()

    def partition(self, *groups: Iterable[str]) -> None:
        """Block traffic between the groups in both directions. Hosts in no group are unaffected."""
        sides = [list(group) for group in groups]
        for i, side in enumerate(sides):
            for other in sides[i + 1 :]:
                for a in side:
                    for b in other:
                        self.block(a, b)
                        self.block(b, a)

    def heal(self) -> None:
        """Restore every link and its normal delay."""
        for source, target in list(self._blocked):
            self.unblock(source, target)
        self._slow.clear()

    def cut(self, one: str, other: str) -> None:
        """Break every connection between two hosts. In-flight data is lost."""
        for connection in list(self._connections):
            if {connection.dialer.host, connection.acceptor.host} == {one, other}:
                connection.break_now()

    def slow(self, source: str, target: str, delay_s: tuple[float, float]) -> None:
        """Override the delay in one direction."""
        self._slow[source, target] = delay_s

    def crash(self, name: str, *, silent: bool = False) -> None:
        """Remove a host with its ports and connections.

        With `silent`, as in a power loss, peers notice only when they send or time out. Otherwise, the kernel notifies
        them, as when a process is killed.
        """
        host = self._hosts.pop(name, None)
        if silent:
            self._without_power[name] = None
        if host is not None:
            host.dead = True
        for connection in list(self._connections):
            for end in (connection.dialer, connection.acceptor):
                if end.owner is host and host is not None:
                    connection.lose(end, silent=silent)

    # ---- used by the classes below

    def is_silent(self, source: str, target: str) -> bool:
        """Whether a dial gets no response."""
        return (
            target in self._without_power
            or self.is_blocked(source, target)
            or self.is_blocked(target, source)
        )

    def is_blocked(self, source: str, target: str) -> bool:
        """Whether bytes are held."""
        return (source, target) in self._blocked

    def draw_delay(self, source: str, target: str) -> float:
        """Sample the delay for the next write."""
        low, high = self._slow.get((source, target), self.delay_s)
        return self._entropy.uniform(low, high)

    def find(self, address: str) -> HostNetwork | None:
        """The host that serves this address, None when there is none."""
        host = self._hosts.get(address.rpartition(":")[0])
        return host if host is not None and address in host.ports else None

    def take_port(self) -> int:
        """Return an unused port."""
        self._next_port += 1
        return self._next_port

    def connections(self) -> dict[_Connection, None]:
        """All open connections, oldest first."""
        return self._connections


class HostNetwork:
    """`rpc.network.Network` of one host."""

    def __init__(
        self, world: SimNetwork, name: str, identity: Identity, federated: tuple[str, ...] = ()
    ) -> None:
        self._federated = federated
        self.world = world
        self.name = name
        self.identity = identity
        self.dead = False
        self.ports: dict[str, SimListening] = {}

    def sees(self, other: HostNetwork) -> Identity:
        """Return another host's identity as this host sees it. Raises PermissionDeniedError."""
        handshake = self.world.handshake
        peer = other.identity if handshake is None else handshake(self.name, other.name)
        return admitted(peer, self.identity.region, self._federated)

    async def dial(self, address: str, *, role: str) -> ByteStream:
        """Connect. Raises UnreachableError if nothing is listening, or PermissionDeniedError for the wrong role."""
        world = self.world
        target_name = address.rpartition(":")[0]
        if world.is_silent(self.name, target_name):
            await asyncio.sleep(world.dial_s)
            raise UnreachableError(f"dial {address}: timed out")
        await asyncio.sleep(
            world.draw_delay(self.name, target_name) + world.draw_delay(target_name, self.name)
        )
        target = world.find(address)
        if self.dead or target is None:
            raise UnreachableError(f"dial {address}: connection refused")
        if self.sees(target).role != role:
            raise PermissionDeniedError(f"dial {address}: the peer is a {target.identity.role}")
        connection = _Connection(world, self, target, address)
        target.ports[address].accept(connection.acceptor)
        return connection.dialer

    async def listen(self, address: str, accept: Accept) -> SimListening:
        """Serve host:port; port 0 picks one. The host must be this one."""
        name, _, port = address.rpartition(":")
        if name != self.name:
            raise OSError(f"listen {address}: this host is {self.name}")
        if port == "0":
            address = f"{name}:{self.world.take_port()}"
        if address in self.ports:
            raise OSError(f"listen {address}: address already in use")
        listening = self.ports[address] = SimListening(self, address, accept)
        return listening


class SimListening:
    """An open port, which owns the tasks that serve its streams."""

    def __init__(self, host: HostNetwork, address: str, accept: Accept) -> None:
        self._host = host
        self._address = address
        self._accept = accept
        self._tasks: dict[asyncio.Task[None], None] = {}

    @property
    def address(self) -> str:
        """host:port."""
        return self._address

    def accept(self, stream: SimStream) -> None:
        """Serve a stream in a task that `close` cancels."""
        # A listener outlives the call that created it, so it cannot use a TaskGroup. `close` cancels its tasks.
        with process_of(self._address.rpartition(":")[0]):
            task = asyncio.get_running_loop().create_task(
                self._serve(stream), name=f"accept-{self._address}"
            )
        self._tasks[task] = None

        def on_done(done: asyncio.Task[None]) -> None:
            # Use a callback, because a task that is canceled before it starts never runs.
            del self._tasks[done]
            stream.close()

        task.add_done_callback(on_done)

    async def _serve(self, stream: SimStream) -> None:
        try:
            await self._accept(stream)
        except OSError:
            stream.abort()

    async def close(self) -> None:
        """Stop accepting, and cancel the tasks that serve accepted streams."""
        self._host.ports.pop(self._address, None)
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        for task in tasks:
            await asyncio.wait([task])


class _Connection:
    def __init__(
        self, world: SimNetwork, dialer: HostNetwork, acceptor: HostNetwork, address: str
    ) -> None:
        self.world = world
        self.dialer = SimStream(self, dialer, dialer.sees(acceptor), address)
        self.acceptor = SimStream(
            self, acceptor, acceptor.sees(dialer), f"{dialer.name}:{world.take_port()}"
        )
        self.dialer.other, self.acceptor.other = self.acceptor, self.dialer
        world.connections()[self] = None

    def limit_life(self, seconds: float) -> None:
        """Break when the link is still blocked after `seconds`."""

        def time_out() -> None:
            a, b = self.dialer.host, self.acceptor.host
            if self.world.is_blocked(a, b) or self.world.is_blocked(b, a):
                self.break_now()

        asyncio.get_running_loop().call_later(seconds, time_out)

    def break_now(self) -> None:
        """Reset both ends."""
        self.world.connections().pop(self, None)
        self.dialer.reset()
        self.acceptor.reset()

    def lose(self, end: SimStream, *, silent: bool) -> None:
        """Handle the crash of one end's host."""
        end.reset()
        if silent:
            end.other.void = True
            asyncio.get_running_loop().call_later(self.world.give_up_s, self.break_now)
            return
        end.other.finish_later()


class SimStream:
    """One end of a connection."""

    other: SimStream

    def __init__(
        self, connection: _Connection, owner: HostNetwork, peer: Identity, peer_address: str
    ) -> None:
        self.owner = owner
        self.host = owner.name
        self.void = False
        self._connection = connection
        self._world = connection.world
        self._peer = peer
        self._peer_address = peer_address
        self._in_flight: deque[bytes | None] = deque()
        self._held = 0
        self._queued = 0
        self._arrives_at = 0.0
        self._incoming = bytearray()
        self._ended = False
        self._broken = False
        self._closed = False
        self._readable = asyncio.Event()
        self._drained = asyncio.Event()
        self._drained.set()

    @property
    def peer(self) -> Identity:
        """The peer's identity."""
        return self._peer

    @property
    def peer_address(self) -> str:
        """host:port of the other end."""
        return self._peer_address

    @property
    def queued(self) -> int:
        """The bytes in flight or held by a blocked link."""
        return self._queued

    async def read(self, limit: int) -> bytes:
        """Up to `limit` bytes; b"" at the end; ConnectionResetError when broken."""
        while not self._incoming and not self._ended and not self._broken:
            self._readable.clear()
            await self._readable.wait()
        if self._broken:
            raise ConnectionResetError("connection reset by peer")
        data = bytes(self._incoming[:limit])
        del self._incoming[:limit]
        return data

    def write(self, data: bytes) -> None:
        """Queue bytes. They are dropped if the connection is closed."""
        if self._closed or self._broken or not data:
            return
        self._queued += len(data)
        self._world.bytes_sent += len(data)
        if self._queued > _LOW_WATER:
            self._drained.clear()
        self._send(data)

    async def drain(self) -> None:
        """Wait until little data is in flight."""
        await self._drained.wait()
        if self._broken:
            raise ConnectionResetError("connection reset by peer")

    def close(self) -> None:
        """Close after sending the queued data."""
        if not self._closed:
            self._closed = True
            if not self._broken:
                self._send(None)
            self._end()

    def abort(self) -> None:
        """Close immediately, dropping the queued data."""
        if self._broken:
            return
        self._closed = True
        self.reset()
        self.other.finish_later()

    # ---- for the network

    def reset(self) -> None:
        """Reset this end immediately."""
        self._broken = True
        self._in_flight.clear()
        self._queued = 0
        self._drained.set()
        self._readable.set()

    def finish_later(self) -> None:
        """Report the peer's close after a delay, unless the link is blocked."""
        source, target = self.other.host, self.host
        if self._broken or self._world.is_blocked(source, target):
            return
        delay = self._world.draw_delay(source, target)
        asyncio.get_running_loop().call_later(delay, self._connection.break_now)

    def flush(self) -> None:
        """Send the data that was held while the link was blocked."""
        held, self._held = self._held, 0
        for _ in range(held):
            self._schedule()

    def _send(self, data: bytes | None) -> None:
        self._in_flight.append(data)
        self._schedule()

    def _schedule(self) -> None:
        loop = asyncio.get_running_loop()
        delay = self._world.draw_delay(self.host, self.other.host)
        self._arrives_at = max(self._arrives_at, loop.time() + delay)
        loop.call_at(self._arrives_at, self._arrive)

    def _arrive(self) -> None:
        if not self._in_flight:
            return
        if self._held or self._world.is_blocked(self.host, self.other.host):
            self._held += 1
            return
        if self.void:
            # The peer lost power, so it no longer knows about this connection.
            if self._world._hosts.get(self.other.host) is not None:
                self._connection.break_now()
            return
        data = self._in_flight.popleft()
        other = self.other
        if other._broken:
            # The kernel answers data for a closed socket with a reset.
            self.finish_later()
        if data is None:
            other._ended = True
        else:
            self._queued -= len(data)
            other._incoming += data
            if self._queued <= _LOW_WATER:
                self._drained.set()
        other._readable.set()

    def _end(self) -> None:
        if self.other._closed:
            self._world.connections().pop(self._connection, None)
