"""Serve DNS over UDP and TCP in the proxy process."""

import asyncio
import functools
import ipaddress
import socket
import sys
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from nomadpy.agent.dns import answers
from nomadpy.agent.dns.consul_directory import ConsulDirectory
from nomadpy.agent.dns.directory import DEFAULT, Directory, Entry, Place
from nomadpy.agent.dns.forward import Forwarder
from nomadpy.agent.dns.messages import SERVER_FAILURE, refusal
from nomadpy.agent.dns.resolver_watch import ResolverWatch
from nomadpy.agent.dns.settings import DnsSettings
from nomadpy.agent.proxy.lookups import ALL, policy_names, readable
from nomadpy.agent.proxy.sockets.transparent import virtual_addresses
from nomadpy.agent.proxy.table import Resident, Table
from nomadpy.models.network.policy import VIRTUAL_ZONE
from nomadpy.models.network.service_tags import CLUSTER_ZONE
from nomadpy.models.nodes.proxy import ConsulNames, ProxiedService
from nomadpy.runtime.entropy import SystemEntropy

MAX_AT_ONCE = 64
MAX_FORWARDED = 1000
"""The maximum number of pending forwarded queries. Additional queries get SERVFAIL."""
MAX_STREAMS = 500
"""The maximum number of concurrent TCP connections. Additional connections are closed."""
IDLE_S = 10.0
"""How long a TCP connection may stay idle or leave a response unread."""
_MAX_DATAGRAM = 65_535
_MAX_CACHED = 2048
_MAX_CACHED_QUERY_BYTES = 512
_ID_BYTES = 2


class _Origin(NamedTuple):
    """The network namespace of a query's listener or "", the address that was queried, and the sender's."""

    inside: str
    came_to: str
    source: str


class _Access(NamedTuple):
    """The namespaces that a caller may look up, or None for all, and the `allow_from` entries in use that match it."""

    namespaces: frozenset[str] | None
    entries: frozenset[str]

    def includes(self, service: ProxiedService) -> bool:
        return (
            self.namespaces is None
            or service.namespace in self.namespaces
            or not self.entries.isdisjoint(service.open_to)
        )


class NameServer:
    """Serves DNS on all configured sockets."""

    def __init__(self, tasks: asyncio.TaskGroup, *, consul_only: bool = False) -> None:
        """tasks: runs slow queries, which are canceled when the process exits. consul_only: refuse other domains."""
        self._consul_only = consul_only
        self._settings = DnsSettings()
        self._residents_by_netns: dict[str, Resident] = {}
        self._consul: dict[str | None, ConsulDirectory] = {}
        self._loop = asyncio.get_running_loop()
        self._tasks = tasks
        self._entropy = SystemEntropy()
        self._has_shuffled = False
        self._cache: dict[tuple[socket.socket, str, bytes], bytes] = {}
        """Responses for the current table, by listener, sender and query. Both messages lack their IDs."""
        self._table = Table()
        self._callers: dict[str, Resident] = {}
        self._entries: frozenset[str] = frozenset()
        self._readable: dict[str, _Access] = {}
        self._directories: dict[_Access, Directory] = {}
        self._forwards = False
        self._forwarder = Forwarder(self._loop)
        self.resolver = ResolverWatch(self._forwarder)
        self._forwarded = 0
        self._streams = 0

    def follow(self, table: Table, settings: DnsSettings) -> None:
        """Switch to a new table."""
        self._table = table
        self._cache.clear()
        # The first resident with an address wins, as in `caller_at`.
        self._callers = {
            address: resident
            for resident in reversed(table.residents)
            for address in resident.addresses
        }
        self._residents_by_netns = {resident.inside: resident for resident in table.residents}
        self._settings = settings
        self._entries = frozenset(entry for service in table.names for entry in service.open_to)
        self._readable, self._directories, self._consul = {}, {}, {}
        self._forwards = settings.forward is not None
        self._forwarder.chosen = settings.forward or ()
        self._forwarder.own = settings.listen

    def datagrams(self, sock: socket.socket, inside: str = "") -> Datagrams:
        """Serve a UDP socket. inside: its network namespace, or "" for the host's."""
        return Datagrams(self._loop, sock, functools.partial(self._handle_datagram, inside))

    def accept(self, client: socket.socket, inside: str = "") -> None:
        """Serve a TCP connection. inside: see `datagrams`."""
        if self._streams >= MAX_STREAMS:
            client.close()
            return
        self._streams += 1
        self._start(self._serve_connection(client, inside))

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.create_task(_contain_errors(work), name="dns")

    def _shuffle(self, items: list[Any]) -> None:
        if len(items) > 1:
            self._has_shuffled = True
            self._entropy.shuffle(items)

    def _directory(self, caller: Resident | None) -> Directory:
        """The names that exist for a caller. Other namespaces' names do not, so nothing can be probed."""
        table = self._table
        key = caller.alloc_id if caller is not None else ""
        if key not in self._readable:
            namespaces = readable(table, caller)
            entries = policy_names(None if namespaces is None else caller) & self._entries
            self._readable[key] = _Access(namespaces, entries)
        access = self._readable[key]
        if access not in self._directories:
            names, proxied = (
                filter(access.includes, services) for services in (table.names, table.services)
            )
            self._directories[access] = Directory(names, proxied, table.addresses)
        return self._directories[access]

    def _find_consul(
        self, owner: Resident | None, local_address: str, labels: tuple[str, ...]
    ) -> Entry | None:
        """owner: the allocation whose listener got the query. A source address is never trusted to choose the namespace."""
        table, names = self._table, self._table.consul or ConsulNames()
        reader: str | None = DEFAULT if owner is None else owner.namespace
        if owner is None and names.restricted and not {ALL, DEFAULT} & {*table.unattributed}:
            reader = None
        if reader not in self._consul:
            self._consul[reader] = ConsulDirectory(names, reader)
        api = None
        if self._settings.consul_api is not None:
            address, port = self._settings.consul_api
            # A container cannot reach a dev agent's address, which is loopback.
            usable = address and not ipaddress.ip_address(address).is_loopback
            api = Place(address if usable else local_address, port)
        virtual = {}
        if owner is not None and owner.transparent and "virtual" in labels:
            addresses = virtual_addresses(table.services, owner.namespace)
            virtual = {name.lower(): address for name, address in addresses.items()}
        return self._consul[reader].find(labels, api, virtual)

    def _respond(self, data: bytes, origin: _Origin, *, stream: bool) -> bytes | None:
        """Return the response, b"" to drop the query, or None to forward it."""
        question = answers.read(data)
        if isinstance(question, bytes):
            return question
        owner = self._residents_by_netns.get(origin.inside) if origin.inside else None
        local_address = origin.came_to if owner is None else owner.gateway
        if self._consul_only or (self._settings.consul and answers.is_consul(question)):
            find = functools.partial(self._find_consul, owner, local_address)
            return answers.answer_consul(question, find, self._shuffle, stream=stream)
        if owner is not None and owner.stack and question.labels:
            # nginx and HAProxy apply no search domains.
            labels = (*question.labels, owner.stack, owner.namespace.lower())
            if self._directory(owner).find(VIRTUAL_ZONE, labels, local_address):
                question = question._replace(labels=(*labels, VIRTUAL_ZONE, "nomad"))
        is_foreign = self._forwards and not answers.is_ours(question)
        if is_foreign and not answers.is_kubernetes(question):
            return None
        directory = self._directory(owner or self._callers.get(origin.source))
        if is_foreign and directory.find(CLUSTER_ZONE, question.labels[:-2], local_address) is None:
            # The host's resolver may know a Kubernetes cluster that has it.
            return None
        return answers.answer(question, directory, local_address, self._shuffle, stream=stream)

    # -- datagrams --------------------------------------------------------------------------------

    def _handle_datagram(self, netns: str, sock: socket.socket, data: bytes, client: Any) -> None:
        key = (sock, client[0], data[_ID_BYTES:])
        if cached := self._cache.get(key):
            _send(sock, data[:_ID_BYTES] + cached, client)
            return
        self._has_shuffled = False
        response = self._respond(
            data, _Origin(netns, sock.getsockname()[0], client[0]), stream=False
        )
        # A name with several addresses gets a new order each time, which spreads its clients.
        if response and not self._has_shuffled and len(data) <= _MAX_CACHED_QUERY_BYTES:
            if len(self._cache) >= _MAX_CACHED:
                self._cache.clear()
            self._cache[key] = response[_ID_BYTES:]
        if response is not None:
            if response:
                _send(sock, response, client)
        elif self._forwarded < MAX_FORWARDED:
            self._forwarded += 1
            self._start(self._forward(sock, data, client))
        else:
            _send(sock, refusal(data, SERVER_FAILURE), client)

    async def _forward(self, sock: socket.socket, data: bytes, client: Any) -> None:
        try:
            response = await self._forwarder.request(data, stream=False)
        finally:
            self._forwarded -= 1
        _send(sock, response or refusal(data, SERVER_FAILURE), client)
        await self.resolver.observe(responded=bool(response))

    # -- connections ------------------------------------------------------------------------------

    async def _serve_connection(self, client: socket.socket, netns: str) -> None:
        try:
            origin = _Origin(netns, client.getsockname()[0], client.getpeername()[0])
            client.setblocking(False)
            reader, writer = await asyncio.open_connection(sock=client)
            try:
                while True:
                    async with asyncio.timeout(IDLE_S):
                        size = int.from_bytes(await reader.readexactly(2), "big")
                        data = await reader.readexactly(size)
                    response = await self._resolve_tcp(data, origin)
                    if not response:
                        return
                    writer.write(len(response).to_bytes(2, "big") + response)
                    async with asyncio.timeout(IDLE_S):
                        await writer.drain()
            finally:
                writer.close()
        except OSError, EOFError:
            # The client disconnected or was idle for too long.
            client.close()
        finally:
            self._streams -= 1

    async def _resolve_tcp(self, data: bytes, origin: _Origin) -> bytes:
        response = self._respond(data, origin, stream=True)
        if response is None:
            response = await self._forwarder.request(data, stream=True) or refusal(
                data, SERVER_FAILURE
            )
        return response


class Datagrams:
    """One UDP socket."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sock: socket.socket,
        take: Callable[[socket.socket, bytes, Any], None],
    ) -> None:
        self._loop = loop
        self._sock = sock
        self._handle_datagram = take
        loop.add_reader(sock, self._read)

    def close(self) -> None:
        """Stop reading. The socket stays open."""
        self._loop.remove_reader(self._sock)

    def _read(self) -> None:
        for _ in range(MAX_AT_ONCE):
            try:
                data, client = self._sock.recvfrom(_MAX_DATAGRAM)
            except BlockingIOError:
                return
            except OSError:
                # A client that did not accept a response.
                continue
            self._handle_datagram(self._sock, data, client)


def _send(sock: socket.socket, data: bytes, client: Any) -> None:
    try:
        sock.sendto(data, client)
    except OSError:
        # Datagrams can be lost anyway, or the socket has since been closed.
        return


async def _contain_errors(work: Coroutine[Any, Any, None]) -> None:
    """Contain errors, so that a bug in one query does not kill the process and its connections."""
    try:
        await work
    except Exception as error:  # noqa: BLE001
        sys.stderr.write(f"failed to answer DNS query: {error!r}\n")
