"""Connect this node to every server, and provide the Caller that the node's API uses.

Each connection is attached to the node, so any server can send RPCs back to this client. Requests for other nodes
travel over the same connections.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import msgspec

from nomadpy.agent.servers.server_list import FailoverCaller, ServerList
from nomadpy.models.calls import NodeAttach
from nomadpy.models.envelope import WriteOptions
from nomadpy.pki.roles import Identity
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.connection import Connection
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.methods import nodes
from nomadpy.rpc.pool import Pool
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    IndefiniteError,
    NoLeaderError,
    NomadError,
    NotLeaderError,
    ProposalTimeoutError,
    UnreachableError,
)
from nomadpy.runtime.event_loop.task_owner import OneForEach
from nomadpy.runtime.event_loop.ticks import next_tick

log = logs.get(__name__)

ATTACH_INTERVAL_S = 1.0
ATTACH_TIMEOUT_S = 5.0
_SILENT_PROBES = 4
RETRY_S = 0.2
WRITE_WAIT_S = 10.0


class PooledCaller:
    """A Caller for one server address."""

    def __init__(self, pool: Pool, address: str) -> None:
        self._pool = pool
        self._address = address

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Call over the connection to this server."""
        return await self._pool.call(self._address, method, request, timeout_s=timeout_s)

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Open a stream over the connection to this server."""
        return self._pool.open(self._address, method, request)


def caller_of_servers(pool: Pool, servers: ServerList) -> FailoverCaller:
    """Return a Caller that fails over between servers, using connections from `pool`."""
    return FailoverCaller(servers, lambda address: PooledCaller(pool, address))


class Attachments:
    """Keeps one attached connection to every known server."""

    def __init__(
        self,
        pool: Pool,
        servers: ServerList,
        credentials: Callable[[], tuple[str, str]],
        heartbeat_ttl_s: Callable[[], float] = float,
        machine: str = "",
    ) -> None:
        """credentials: returns the node's ID and secret, or ("", "") until they are known."""
        self._pool = pool
        self._servers = servers
        self._credentials = credentials
        self._heartbeat_ttl_s = heartbeat_ttl_s
        self._machine = machine
        self._attached: dict[str, Connection] = {}

    async def run(self) -> None:
        """Reattach lost connections until canceled."""
        async with asyncio.TaskGroup() as group:
            attaching = OneForEach(group, self._attach, name="attach")
            group.create_task(self._probe(), name="server-probes")
            while True:
                attaching.start(self._servers.ordered())
                all_attached = len(self._attached) == len(self._servers.ordered())
                await next_tick(ATTACH_INTERVAL_S if all_attached else ATTACH_INTERVAL_S / 4)

    async def _probe(self) -> None:
        """Move calls away from a server that lost power, where a blocking query would miss changes for minutes."""
        while True:
            # The TTL grows with the cluster, which keeps the servers' load constant.
            await asyncio.sleep(max(1.0, self._heartbeat_ttl_s() / 20))
            connections = {key: held for key, held in self._attached.items() if not held.closed}
            if len(connections) < 2:
                continue
            for connection in connections.values():
                connection.probe()
            if all(connection.missed_probes > 1 for connection in connections.values()):
                continue
            for address, connection in connections.items():
                if connection.missed_probes >= _SILENT_PROBES:
                    self._servers.failed(address)
                    connection.abandon_calls()

    async def _attach(self, address: str) -> None:
        node_id, secret_id = self._credentials()
        if not node_id:
            return
        held = self._attached.get(address)
        if held is not None and not held.closed:
            return
        self._attached.pop(address, None)
        request = NodeAttach(node_id=node_id, secret_id=secret_id, machine=self._machine)
        try:
            connection = await self._pool.get(address, "server")
            await connection.call(nodes.ATTACH, request, timeout_s=ATTACH_TIMEOUT_S)
        except NomadError as error:
            # A server that has not applied our registration yet does not know this node, but soon will.
            log.debug("not connected to a server", server=address, error=error.message)
        else:
            self._attached[address] = connection


class ClientCaller:
    """The Caller behind a client's API. It handles calls for its own node locally and forwards the rest to the servers."""

    def __init__(
        self,
        servers: Caller,
        dispatcher: Dispatcher,
        owns: Callable[[msgspec.Struct], bool],
        *,
        region: str,
        entropy: Entropy,
    ) -> None:
        """owns: whether a request of a "node" method is about this node."""
        self._servers = servers
        self._dispatcher = dispatcher
        self._owns = owns
        self._entropy = entropy
        self._local_context = CallContext(peer=Identity(role="client", region=region, name="local"))

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Call as this node. A write gets a request ID and is retried until a leader accepts it."""
        if method.where == "node" and self._owns(request):
            return await self._dispatcher.dispatch_local(method, request, self._local_context)
        if method.where != "leader":
            return await self._servers.call(method, request, timeout_s=timeout_s)
        options = getattr(request, "options", None)
        if isinstance(options, WriteOptions) and not options.request_id:
            with_id = msgspec.structs.replace(options, request_id=self._entropy.uuid())
            request = msgspec.structs.replace(request, options=with_id)
        return await self._write(method, request, timeout_s)

    async def _write[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, timeout_s: float | None
    ) -> R:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (timeout_s or WRITE_WAIT_S)
        failure: NomadError | None = None
        while True:
            try:
                return await self._servers.call(
                    method, request, timeout_s=max(0.1, deadline - loop.time())
                )
            except (UnreachableError, NoLeaderError, NotLeaderError) as error:
                failure = failure if isinstance(failure, IndefiniteError) else error
            except (ConnectionLostError, DeadlineError, ProposalTimeoutError) as error:
                # The request may have been applied; reusing its ID makes the retry safe.
                failure = error
            if loop.time() >= deadline:
                raise failure
            await asyncio.sleep(RETRY_S)

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Open a stream as this node."""
        if method.where == "node" and self._owns(request):
            return self._dispatcher.open_local(method, request, self._local_context)
        return self._servers.open(method, request)


class LocalLink:
    """Lets a server call the client that runs in the same process."""

    def __init__(self, dispatcher: Dispatcher, *, region: str) -> None:
        self._dispatcher = dispatcher
        self._local_context = CallContext(peer=Identity(role="server", region=region, name="local"))

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Call the agent, canceling the call after timeout_s."""
        try:
            async with asyncio.timeout(timeout_s):
                return await self._dispatcher.dispatch_local(method, request, self._local_context)
        except TimeoutError as cause:
            raise DeadlineError(f"{method}: no response within {timeout_s} seconds") from cause

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Open a stream to the agent."""
        return self._dispatcher.open_local(method, request, self._local_context)


def is_about(request: msgspec.Struct, node_id: str, holds: Callable[[str], bool]) -> bool:
    """Whether a node request targets this node, one of its allocations, or nothing specific."""
    if not node_id:
        return False
    alloc_id: str = getattr(request, "alloc_id", "")
    if alloc_id:
        return holds(alloc_id)
    return getattr(request, "node_id", "") in ("", node_id)
