"""Route an RPC to this server, the leader, or the node that owns its target.

Each method is registered once, with its route. A write that finds no leader, or loses it
mid-request, is retried for up to `leader_wait_s`. Its request ID makes the retry idempotent.
"""

import asyncio
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Protocol, cast

import msgspec

from nomadpy.models.calls import IndexRequest
from nomadpy.models.calls.to_agents import NodeRead, RelayedRead
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.pki.roles import Identity
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.connection import Connection
from nomadpy.rpc.dispatch import CallContext, Dispatcher, Handler, StreamHandler
from nomadpy.rpc.method import Method, StreamMethod
from nomadpy.rpc.methods import METHODS, client, servers
from nomadpy.rpc.pool import Pool
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    DefiniteError,
    IndefiniteError,
    NoLeaderError,
    NomadError,
    NotFoundError,
    NotLeaderError,
    ProposalTimeoutError,
    UnreachableError,
    UnsupportedError,
)
from nomadpy.server.kernel.core import Core

log = logs.get(__name__)

_RELAYED_READS = {method.name: method for method in (client.ALLOC_STATS, client.ALLOC_CHECKS)}

CALL_TIMEOUT_S = 15.0
NODE_TIMEOUT_S = 75.0
RETRY_S = 0.1
LOOK_S = 0.25
CATCH_UP_S = 2.0
ATTACH_WAIT_S = 2.0
"""How long to wait for a node's connection, because a node is ready before it has connected to
every server.
"""
KEPT_BYTES = 1 << 20


class NodeLink(Protocol):
    """A way to call one client, either over its connection or in this process."""

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R: ...

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]: ...


class ConnectedNodes:
    """The clients that are connected to this server."""

    def __init__(self) -> None:
        self._links: dict[str, NodeLink] = {}

    def attach(self, node_id: str, link: NodeLink) -> None:
        """Route the node's calls over `link`."""
        self._links[node_id] = link

    def detach(self, link: NodeLink) -> None:
        """Remove a closed link, keeping any newer link to the same node."""
        for node_id in [k for k, held in self._links.items() if held is link]:
            del self._links[node_id]

    def get(self, node_id: str) -> NodeLink | None:
        """The link of a node, or None when it is not connected here."""
        return self._links.get(node_id)

    def connections(self) -> list[Connection]:
        """Return the links to other processes."""
        return [
            link for link in dict.fromkeys(self._links.values()) if isinstance(link, Connection)
        ]

    def missed_probes(self, node_ids: Iterable[str]) -> dict[str, int]:
        """Return how many probes in a row each node has missed, omitting those that are not connected."""
        return {
            node_id: link.missed_probes if isinstance(link, Connection) else 0
            for node_id in node_ids
            if (link := self._links.get(node_id)) is not None
        }


class Router:
    """Registers handlers and their routes with the dispatcher, and calls them on behalf of this
    agent.
    """

    def __init__(
        self,
        core: Core,
        dispatcher: Dispatcher,
        pool: Pool,
        nodes: ConnectedNodes,
        other_servers: Callable[[], list[str]],
    ) -> None:
        self._core = core
        self._dispatcher = dispatcher
        self._pool = pool
        self._nodes = nodes
        self._other_servers = other_servers
        self._wrappers: dict[Method[Any, Any], Callable[..., Awaitable[Any]]] = {}
        self._handlers: dict[Method[Any, Any], Handler[Any, Any]] = {}
        self._screens: dict[Method[Any, Any], Callable[[Identity, Any], None]] = {}
        self._local_context = CallContext(
            peer=Identity(role="server", region=core.settings.region, name="local"),
            address="local",
            connection=None,
        )
        dispatcher.register(servers.RELAY_READ, self._relay_read)
        for method in METHODS.values():
            if method.where == "node":
                if isinstance(method, StreamMethod):
                    dispatcher.register_stream(method, self._stream_to_node(method))
                elif isinstance(method, Method):
                    dispatcher.register(method, self._call_to_node(method))

    def surround[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], around: Callable[[Handler[Q, R], CallContext, Q], Awaitable[R]]
    ) -> None:
        """Wrap a method's handler, which may be registered earlier or later, with `around`."""
        self._wrappers[method] = around
        if method in self._handlers:
            self._dispatcher.unregister(method)
            self.register(method, self._handlers[method])

    def screen[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], check: Callable[[Identity, Q], None]
    ) -> None:
        """Have `check` raise for a call to the leader before it is forwarded, after which its certificate is unknown."""
        self._screens[method] = check

    def register[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], handler: Handler[Q, R]
    ) -> None:
        """Serve a method that runs on servers."""
        self._handlers[method] = handler
        if method in self._wrappers:
            handler = functools.partial(self._wrappers[method], handler)
        if method.where == "leader":
            self._dispatcher.register(
                method, handler, route=lambda served: self._on_leader(method, served)
            )
        else:
            self._dispatcher.register(method, handler)

    def register_stream[Q: msgspec.Struct](
        self, method: StreamMethod[Q], handler: StreamHandler[Q]
    ) -> None:
        """Serve a streaming method on whichever server receives the call."""
        self._dispatcher.register_stream(method, handler)

    # -- Caller ---------------------------------------------------------------------------------------

    async def call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Call with this server's identity. Raises DeadlineError after `timeout_s`."""
        if timeout_s is None:
            return await self._dispatcher.dispatch_local(method, request, self._local_context)
        try:
            async with asyncio.timeout(timeout_s) as limit:
                return await self._dispatcher.dispatch_local(method, request, self._local_context)
        except TimeoutError as cause:
            if not limit.expired():
                raise
            raise DeadlineError(f"{method} timed out after {timeout_s:g} seconds") from cause

    def open[Q: msgspec.Struct](
        self, method: StreamMethod[Q], request: Q
    ) -> AbstractAsyncContextManager[Stream]:
        """Open a stream as this server itself."""
        return self._dispatcher.open_local(method, request, self._local_context)

    async def call_node[Q: msgspec.Struct, R: msgspec.Struct](
        self, node_id: str, method: Method[Q, R], request: Q, *, timeout_s: float
    ) -> R:
        """Call a client as this server, without a token. Raises NotFoundError if there is no path to it.

        A client in another server's process is connected only to that server, which relays the _RELAYED_READS.
        """
        if (link := self._nodes.get(node_id)) is not None:
            return await link.call(method, request, timeout_s=timeout_s)
        if method.name in _RELAYED_READS and isinstance(request, NodeRead):
            relayed = RelayedRead(node_id=node_id, method=method.name, read=request)
            for address in self._other_servers():
                try:
                    reply = await self._pool.call(
                        address, servers.RELAY_READ, relayed, timeout_s=timeout_s
                    )
                except UnreachableError, UnsupportedError, _NotConnectedError:
                    continue
                return cast("R", reply)
        raise _NotConnectedError(_no_path(node_id))

    async def _relay_read(self, _: CallContext, request: RelayedRead) -> Answer:
        if (method := _RELAYED_READS.get(request.method)) is None:
            raise UnsupportedError(f"this server does not relay {request.method!r}")
        if (link := self._nodes.get(request.node_id)) is None:
            raise _NotConnectedError(_no_path(request.node_id))
        return await link.call(method, request.read, timeout_s=CALL_TIMEOUT_S)

    async def call_leader[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R:
        """Call the leader once. Raises NoLeaderError if none is known.

        Raises ConnectionLostError if the leader changes before it responds, because a
        partitioned leader would never respond.
        """
        leader = self._core.raft.leader
        if leader is None or leader.id == self._core.settings.id:
            raise NoLeaderError
        loop = asyncio.get_running_loop()
        timers: list[asyncio.TimerHandle] = []

        def check_leader() -> None:
            now = self._core.raft.leader
            if now is not None and now.id != leader.id:
                deadline.reschedule(loop.time())
            else:
                timers[:] = [loop.call_later(LOOK_S, check_leader)]

        try:
            async with asyncio.timeout(None) as deadline:
                check_leader()
                return await self._pool.call(leader.address, method, request, timeout_s=timeout_s)
        except TimeoutError as cause:
            raise ConnectionLostError(
                f"{leader.address}: the leader changed, so the outcome of the request is unknown"
            ) from cause
        finally:
            timers[0].cancel()

    async def call_at[Q: msgspec.Struct, R: msgspec.Struct](
        self, address: str, method: Method[Q, R], request: Q, *, timeout_s: float = CALL_TIMEOUT_S
    ) -> R:
        """Call another server. Raises UnreachableError."""
        return await self._pool.call(address, method, request, timeout_s=timeout_s)

    @asynccontextmanager
    async def open_at[Q: msgspec.Struct](
        self, address: str, method: StreamMethod[Q], request: Q
    ) -> AsyncIterator[Stream]:
        """Open a stream on another server. Raises UnreachableError."""
        connection = await self._pool.get(address, "server")
        async with connection.open(method, request) as stream:
            yield stream

    # -- the leader -------------------------------------------------------------------------------------

    def _on_leader[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], handler: Handler[Q, R]
    ) -> Handler[Q, R]:
        response_timeout_s = CALL_TIMEOUT_S + (
            (method.node_wait_s or NODE_TIMEOUT_S) if method.slow else 0.0
        )

        async def routed(context: CallContext, request: Q) -> R:
            if method in self._screens:
                self._screens[method](context.peer, request)
            request = self._with_request_id(request)
            loop = asyncio.get_running_loop()
            deadline = loop.time() + self._core.settings.leader_wait_s
            from_server = context.connection is not None and context.peer.role == "server"
            failure: NomadError | None = None
            while True:
                try:
                    if self._core.raft.is_leader:
                        return await handler(context, request)
                    if from_server:
                        # The caller assumed that this server is the leader, so it must look up the leader again.
                        self._core.require_leader()
                    return await self.call_leader(method, request, timeout_s=response_timeout_s)
                except (NotLeaderError, NoLeaderError, UnreachableError) as error:
                    if from_server:
                        raise
                    # This attempt definitely had no effect, but an earlier one may have.
                    failure = failure if isinstance(failure, IndefiniteError) else error
                except DefiniteError as error:
                    if isinstance(failure, IndefiniteError):
                        # This attempt may have conflicted with our own earlier one.
                        raise IndefiniteError(error.message, status=error.status) from error
                    raise
                except (ConnectionLostError, DeadlineError, ProposalTimeoutError) as error:
                    if from_server:
                        raise
                    failure = error
                if loop.time() >= deadline:
                    if isinstance(failure, IndefiniteError):
                        raise failure
                    raise NoLeaderError from failure
                await asyncio.sleep(RETRY_S)

        return routed

    def _with_request_id[Q: msgspec.Struct](self, request: Q) -> Q:
        options = getattr(request, "options", None)
        if not isinstance(options, WriteOptions) or options.request_id:
            return request
        with_id = msgspec.structs.replace(options, request_id=self._core.entropy.uuid())
        return msgspec.structs.replace(request, options=with_id)

    # -- nodes ------------------------------------------------------------------------------------------

    async def _node_of(self, request: Any) -> str:
        node_id: str = getattr(request, "node_id", "")
        alloc_id: str = getattr(request, "alloc_id", "")
        if not alloc_id and not node_id:
            raise NotFoundError(
                "Node lookup failed: this agent is not a client; specify one with node_id"
            )
        target = self._find_node(node_id, alloc_id)
        if not target and len(alloc_id or node_id) == 36:
            # It may have just been placed, and this server may not know yet.
            await self._catch_up()
            target = self._find_node(node_id, alloc_id)
        if not target:
            unknown = f'allocation "{alloc_id}"' if alloc_id else f"node {node_id}"
            raise NotFoundError(f"Unknown {unknown}")
        return target

    def _find_node(self, node_id: str, alloc_id: str) -> str:
        snapshot = self._core.snapshot()
        if alloc_id:
            alloc = snapshot.alloc(alloc_id)
            return "" if alloc is None else alloc.node_id
        return "" if snapshot.node(node_id) is None else node_id

    async def _catch_up(self) -> None:
        raft = self._core.raft
        if raft.is_leader:
            return
        try:
            reply = await self.call_leader(servers.READ_INDEX, IndexRequest(), timeout_s=CATCH_UP_S)
            await raft.wait_applied(reply.index, timeout_s=CATCH_UP_S)
        except NomadError as error:
            log.debug("not caught up with the leader", error=error.message)

    def _call_to_node[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R]
    ) -> Handler[Q, R]:
        timeout_s = method.node_wait_s or NODE_TIMEOUT_S

        async def routed(context: CallContext, request: Q) -> R:
            node_id = await self._node_of(request)
            link = self._nodes.get(node_id)
            if link is not None:
                return await link.call(method, request, timeout_s=timeout_s)
            self._stop_at_second_hop(context, node_id)
            for address in self._other_servers():
                try:
                    return await self._pool.call(address, method, request, timeout_s=timeout_s)
                except UnreachableError, _NotConnectedError:
                    continue
            link = await self._await_link(node_id)
            return await link.call(method, request, timeout_s=timeout_s)

        return routed

    def _stream_to_node[Q: msgspec.Struct](self, method: StreamMethod[Q]) -> StreamHandler[Q]:
        async def routed(context: CallContext, request: Q, stream: Stream) -> None:
            node_id = await self._node_of(request)
            splice = Splice(stream)
            link = self._nodes.get(node_id)
            if link is not None:
                async with link.open(method, request) as remote:
                    await splice.run(remote)
                return
            self._stop_at_second_hop(context, node_id)
            for address in self._other_servers():
                try:
                    connection = await self._pool.get(address, "server")
                    async with connection.open(method, request) as remote:
                        await splice.run(remote)
                    return
                except UnreachableError, _NotConnectedError:
                    if splice.answered:
                        raise
            link = await self._await_link(node_id)
            async with link.open(method, request) as remote:
                await splice.run(remote)

        return routed

    async def _await_link(self, node_id: str) -> NodeLink:
        """Wait briefly for a new or reconnecting node's connection. Raises NotFoundError if it does
        not connect.
        """
        end = asyncio.get_running_loop().time() + ATTACH_WAIT_S
        while True:
            link = self._nodes.get(node_id)
            if link is not None:
                return link
            node = self._core.snapshot().node(node_id)
            if node is None or node.status != "ready" or asyncio.get_running_loop().time() >= end:
                raise _NotConnectedError(_no_path(node_id))
            await asyncio.sleep(RETRY_S)

    def _stop_at_second_hop(self, context: CallContext, node_id: str) -> None:
        if context.connection is not None and context.peer.role == "server":
            raise _NotConnectedError(_no_path(node_id))


class _NotConnectedError(NotFoundError):
    """The node is not connected to the server that received the call."""

    code = "node-not-connected"


def _no_path(node_id: str) -> str:
    return (
        f"No path to node {node_id}: it is not connected to any server; check that its agent is "
        "running"
    )


class Splice:
    """Copies chunks in both directions between a local and a remote stream until the remote side
    closes.

    A remote server that turns out not to have the node discards its input, so input is buffered
    for the next server until one responds.
    """

    def __init__(self, near: Stream) -> None:
        self._local_stream = near
        self._buffered: list[bytes] = []
        self._kept_size = 0
        self.answered = False

    async def run(self, far: Stream) -> None:
        """Copy until `far` closes, and raise its error. Can be retried with another remote stream unless `answered`."""
        failure: NomadError | None = None
        async with asyncio.TaskGroup() as group:
            upstream = group.create_task(self._upstream(far), name="splice-upstream")
            try:
                while (chunk := await far.receive()) is not None:
                    self._settle()
                    await self._local_stream.send(chunk)
            except NomadError as error:
                failure = error
            finally:
                upstream.cancel()
        if failure is not None:
            raise failure
        await self._local_stream.finish()

    async def _upstream(self, remote: Stream) -> None:
        try:
            for buffered in list(self._buffered):
                await remote.send(buffered)
            while (chunk := await self._local_stream.receive()) is not None:
                self._keep(chunk)
                await remote.send(chunk)
            await remote.finish()
        except NomadError as error:
            # The remote side reports the reason when it closes, so this direction just stops.
            log.debug("upstream stream closed", error=error.message)

    def _keep(self, chunk: bytes) -> None:
        if self.answered:
            return
        self._buffered.append(chunk)
        self._kept_size += len(chunk)
        if self._kept_size > KEPT_BYTES:
            # A server that accepts this much input does have the node.
            self._settle()

    def _settle(self) -> None:
        self.answered = True
        self._buffered.clear()
