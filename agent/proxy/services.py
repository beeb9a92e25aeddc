"""Route accepted connections: choose an instance, connect, retry another, or wait for one to appear."""

import asyncio
import contextlib
import errno
import functools
import os
import socket
import ssl
from collections.abc import Callable, Mapping

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.proxy import peers
from nomadpy.agent.proxy.balance import choose, steady
from nomadpy.agent.proxy.cooldowns import Cooldowns
from nomadpy.agent.proxy.denials import DenialLog
from nomadpy.agent.proxy.relay import End, Relay, prepare, reset
from nomadpy.agent.proxy.secure import SecureEnd
from nomadpy.agent.proxy.sockets.namespace_sockets import can_preserve, dial_as
from nomadpy.agent.proxy.stats import ServiceStats
from nomadpy.agent.proxy.table import LocalInstance, Resident, may_connect, policy_admits, port_here
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.runtime.event_loop.relay_selector import WRITE, RelaySelector

CONNECT_S = 3.0
"""The connect timeout for an instance."""
RETRY_S = 0.2
"""The retry delay after every instance has refused a connection."""
MAX_WAITING = 10_000
"""The maximum number of connections per service that can wait for an instance."""
_LATE = 0
_SO_PEERNAME = 28
_MAX_DISCARDED = 256 * 1024
_UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
_NO_RESPONSE = (errno.ETIMEDOUT, errno.EHOSTUNREACH)


class Surroundings:
    """State shared by all services in the proxy process.

    tasks: runs connections to other proxies. alarm: called when a connection waits for a service with no instances.
    residents: this node's allocations by ID. identities, preserving: see Table.
    """

    def __init__(
        self, selector: RelaySelector, tasks: asyncio.TaskGroup, alarm: Callable[[], None]
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.selector = selector
        self.tasks = tasks
        self.alarm = alarm
        self.certificates = peers.Certificates()
        self.denials = DenialLog()
        self.residents: Mapping[str, Resident] = {}
        self.identities: Mapping[str, str] = {}
        self.preserving: Mapping[str, LocalInstance] = {}


class Service:
    """The proxy's state for one service."""

    def __init__(self, spec: ProxiedService, stats: ServiceStats, around: Surroundings) -> None:
        self.spec = spec
        self.stats = stats
        self.around = around
        self.connections: dict[str, int] = {}
        self.resting = Cooldowns(around.loop.time)
        self._round_robin_index = 0
        self._waiting: dict[Opening, None] = {}

    def replace(self, spec: ProxiedService) -> None:
        """Switch to a new definition. Open connections are unaffected, and waiting ones retry."""
        if spec is not self.spec and spec.instances != self.spec.instances:
            self.resting.keep({instance.id for instance in spec.instances})
        self.spec = spec
        if spec.instances or not spec.wait_s:
            for opening in list(self._waiting):
                opening.go()

    def accept(self, client: socket.socket, caller: Resident | None) -> None:
        """Route an accepted, nonblocking connection. caller: None if it is not from an allocation's network."""
        prepare(client)
        if may_connect(self.spec, caller.identity if caller is not None else ""):
            Opening(self, client, caller).go()
        else:
            self.deny(client, caller, "not in the service's allow list")

    def deny(self, client: socket.socket, caller: Resident | None = None, reason: str = "") -> None:
        """Reset the connection of a caller that may not reach the service."""
        self.around.denials.add(self.spec, caller, reason)
        self.stats.denied += 1
        reset(client)
        client.close()

    def give_up(self) -> None:
        """Reject the waiting connections of a removed service."""
        for opening in list(self._waiting):
            opening.refuse()

    def choose(self, tried: set[str]) -> ProxiedInstance | None:
        """The instance for the next connection."""
        spec = self.spec
        instance = choose(
            spec.instances,
            spec.balance,
            self._round_robin_index,
            self.connections,
            tried=tried,
            resting=self.resting,
        )
        self._round_robin_index += 1
        if instance is not None:
            self.resting.chosen(instance.id)
        return instance

    def choose_for(self, client: str, address: str = "") -> ProxiedInstance | None:
        """Choose a connectionless client's instance, which stays the same while it is available."""
        instances = [row for row in self.spec.instances if self.admits(row, address)]
        available = [instance for instance in instances if instance.id not in self.resting]
        return steady(available or instances, client)

    def admits(self, instance: ProxiedInstance, address: str) -> bool:
        """Whether network policy lets the client at an IP address reach an instance."""
        if not instance.callers:
            return True
        residents = self.around.residents.values()
        return policy_admits(instance, next((r for r in residents if address in r.addresses), None))

    def failed(self, instance: ProxiedInstance, *, timed_out: bool = False) -> None:
        """An instance did not accept a connection. timed_out: its host did not respond."""
        self.stats.failures += 1
        self.resting.failed(instance.id, timed_out=timed_out)

    def wait(self, opening: Opening) -> bool:
        """Register a waiting connection. Returns False if too many are waiting."""
        if opening in self._waiting:
            return True
        if len(self._waiting) >= MAX_WAITING:
            return False
        self._waiting[opening] = None
        self.stats.waiting = len(self._waiting)
        if not self.spec.instances:
            self.around.alarm()
        return True

    def waits_no_more(self, opening: Opening) -> None:
        """Deregister a waiting connection that got an instance or was rejected."""
        if self._waiting.pop(opening, opening) is None:
            self.stats.waiting = len(self._waiting)

    def relay(
        self,
        instance: ProxiedInstance,
        client: socket.socket,
        there: socket.socket,
        caller: Resident | None,
        request: bytes,
        *,
        retried: bool = False,
    ) -> None:
        """Relay between two connected sockets, over TLS if the upstream is another node's proxy.

        request: data that another instance did not respond to. retried: another instance has already closed this
        client's connection.
        """

        def send_again(request: bytes) -> None:
            self.around.selector.attend()
            self.failed(instance)
            Opening(self, client, caller, request, retried=True).go()

        # Retry only once, so that a request that crashes an instance cannot crash them all.
        repeated = None if request else send_again
        on_done = self.begin(instance)
        ends = (End, SecureEnd if isinstance(there, ssl.SSLSocket) else End)
        Relay(
            client,
            there,
            self.around.selector,
            self.stats,
            on_done,
            repeated,
            request,
            ends,
            can_reopen=not retried,
            alloc_id=instance.alloc_id,
        )

    def begin(self, instance: ProxiedInstance) -> Callable[[], None]:
        """Count a connection to an instance, and return the callback for when it closes."""
        stats, identity = self.stats, instance.id
        stats.connections += 1
        stats.open += 1
        self.connections[identity] = self.connections.get(identity, 0) + 1

        def on_done() -> None:
            stats.open -= 1
            remaining = self.connections[identity] - 1
            if remaining:
                self.connections[identity] = remaining
            else:
                del self.connections[identity]

        return on_done


class Opening:
    """A client connection that is waiting for an instance."""

    __slots__ = (
        "_caller",
        "_calls",
        "_client",
        "_request",
        "_retried",
        "_retry",
        "_service",
        "_timer",
        "_tried",
        "_upstream",
        "_wait_timeout",
    )

    def __init__(
        self,
        service: Service,
        client: socket.socket,
        caller: Resident | None,
        request: bytes = b"",
        *,
        retried: bool = False,
    ) -> None:
        """request: what was read from the client already. retried: see Service.relay."""
        self._retried = retried
        self._service = service
        self._client = client
        self._caller = caller
        self._request = request
        self._calls: asyncio.Task[None] | None = None
        self._tried: set[str] = set()
        self._upstream: socket.socket | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._retry: asyncio.TimerHandle | None = None
        self._wait_timeout: asyncio.TimerHandle | None = None

    def go(self) -> None:
        """Connect to the next instance, or wait if there is none. A connection attempt in progress continues."""
        while self._upstream is None and self._calls is None:
            instance = self._service.choose(self._tried)
            if instance is None:
                self._wait()
                return
            self._tried.add(instance.id)
            spec, around = self._service.spec, self._service.around
            if instance.callers and not policy_admits(instance, self._caller):
                if any(policy_admits(other, self._caller) for other in spec.instances):
                    continue
                self._stop()
                self._service.deny(self._client, self._caller, "network policy")
                return
            local_target = port_here(around.residents, spec, instance) if spec.meshed else None
            if spec.meshed and local_target is None and self._caller is not None:
                self._calls = around.tasks.create_task(
                    self._call(self._caller, instance), name="call a peer"
                )
                around.selector.attend()
                return
            try:
                if local_target is not None:
                    upstream = dial_inside(*local_target)
                elif spec.allow is None and instance.id in around.preserving:
                    upstream = self._dial_as_client(instance, around.preserving[instance.id])
                elif spec.allow is None:
                    upstream = dial(instance.address, instance.port)
                else:
                    raise ConnectionRefusedError
            except OSError:
                self._service.failed(instance)
                continue
            if is_connected(upstream):
                # Connected immediately, which is typical for a local instance.
                self._connected(instance, upstream)
                return
            self._upstream = upstream
            self._timer = around.loop.call_later(CONNECT_S, self._done, instance, _LATE)
            around.selector.handle(
                upstream.fileno(), WRITE, functools.partial(self._done, instance)
            )

    def _dial_as_client(self, instance: ProxiedInstance, local: LocalInstance) -> socket.socket:
        client = ""
        if self._client.family == socket.AF_INET:
            # Unlike getpeername, this works after a reset, when the client's request can still be read.
            peer = self._client.getsockopt(socket.SOL_SOCKET, _SO_PEERNAME, 16)
            client = socket.inet_ntoa(peer[4:8])
        if not can_preserve(client):
            return dial(instance.address, instance.port)
        sock = dial_as(client, local, socket.SOCK_STREAM)
        prepare(sock)
        return sock

    def refuse(self) -> None:
        """Close the client's connection with an error."""
        self._service.stats.refused += 1
        self._stop()
        if self._calls is not None:
            self._calls.cancel()
        if self._upstream is not None:
            self._service.around.selector.drop(self._upstream.fileno())
            self._upstream.close()
        if self._client.family == socket.AF_UNIX and self._client.getsockname():
            # HAProxy would answer a reset with 502, or close its client's connection too.
            with contextlib.suppress(OSError):
                self._client.recv(_MAX_DISCARDED)
            with contextlib.suppress(OSError):
                self._client.send(_UNAVAILABLE)
        reset(self._client)
        self._client.close()

    def _done(self, instance: ProxiedInstance, events: int) -> None:
        """Handle a connection attempt that succeeded, was refused or timed out."""
        upstream, shared = self._upstream, self._service.around
        assert upstream is not None
        assert self._timer is not None
        failed = (
            errno.ETIMEDOUT
            if events == _LATE
            else upstream.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        )
        if not failed and not is_connected(upstream):
            # A stale event from an earlier socket with the same descriptor.
            return
        shared.selector.attend()
        shared.selector.drop(upstream.fileno())
        self._timer.cancel()
        self._upstream = None
        if failed:
            upstream.close()
            self._service.failed(instance, timed_out=failed in _NO_RESPONSE)
            self.go()
        else:
            self._connected(instance, upstream)

    async def _call(self, caller: Resident, instance: ProxiedInstance) -> None:
        """Connect to an instance on another node through that node's proxy."""
        service = self._service
        try:
            upstream = await peers.call(
                service.around.certificates,
                caller,
                service.spec,
                instance,
                service.around.identities.get(instance.alloc_id, ""),
            )
        except (OSError, ValueError) as error:
            self._calls = None
            silent = isinstance(error, TimeoutError) or getattr(error, "errno", 0) in _NO_RESPONSE
            service.failed(instance, timed_out=silent)
            self.go()
            return
        self._connected(instance, upstream)

    def _connected(self, instance: ProxiedInstance, upstream: socket.socket) -> None:
        self._stop()
        self._service.resting.connected(instance.id)
        self._service.relay(
            instance, self._client, upstream, self._caller, self._request, retried=self._retried
        )

    def _wait(self) -> None:
        """Retry shortly or when a new instance appears, up to the service's timeout."""
        service, loop = self._service, self._service.around.loop
        if not service.spec.wait_s or not service.wait(self):
            self.refuse()
            return
        if self._wait_timeout is None:
            self._wait_timeout = loop.call_later(service.spec.wait_s, self.refuse)
        if self._retry is not None:
            self._retry.cancel()
        self._tried.clear()
        self._retry = loop.call_later(RETRY_S, self.go) if service.spec.instances else None

    def _stop(self) -> None:
        self._service.waits_no_more(self)
        for timer in (self._timer, self._retry, self._wait_timeout):
            if timer is not None:
                timer.cancel()


def dial(address: str, port: int) -> socket.socket:
    """Start connecting. Raises OSError on an immediate failure."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        prepare(sock)
        failed = sock.connect_ex((address, port))
        if failed not in (0, errno.EINPROGRESS):
            raise OSError(failed, os.strerror(failed))
    except BaseException:
        sock.close()
        raise
    return sock


def dial_inside(resident: Resident, port: int) -> socket.socket:
    """Connect to a port in an allocation's network from within, as its own tasks do. Raises OSError."""
    error = OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
    for address in (resident.loopback, *resident.addresses):
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
        sock = socket_in(resident.inside, family, kind)
        prepare(sock)
        failed = sock.connect_ex((address, port))
        # A local connect completes immediately, so the result is already known.
        if failed in (0, errno.EINPROGRESS) and is_connected(sock):
            return sock
        sock.close()
    raise error


def is_connected(sock: socket.socket) -> bool:
    """Whether the other side has accepted."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True
