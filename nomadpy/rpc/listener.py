"""Accept streams on the RPC port, and route each by its first byte.

`R` is Raft, for servers only, and `C` is calls. Other streams, and those over the connection limits, are rejected and logged.
"""

import asyncio
from collections.abc import Callable

from nomadpy.rpc.connection import Connection
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.network import Accept, ByteStream, Listening, Network
from nomadpy.rpc.rejection_log import Refusals
from nomadpy.runtime.errors import PermissionDeniedError

RAFT = b"R"
CALLS = b"C"

FIRST_BYTE_TIMEOUT_S = 5.0
MAX_STREAMS = 16_384
MAX_STREAMS_PER_ADDRESS = 100

Hook = Callable[[Connection], None]


class Listener:
    """An agent's RPC port. Call `start`, then `close`."""

    def __init__(
        self,
        network: Network,
        dispatcher: Dispatcher,
        *,
        raft: Accept | None = None,
        on_connect: Hook | None = None,
        on_disconnect: Hook | None = None,
        max_streams: int = MAX_STREAMS,
        max_streams_per_address: int = MAX_STREAMS_PER_ADDRESS,
    ) -> None:
        """raft: serves an authenticated server's Raft stream, after its first byte. The stream is closed when it returns.

        on_connect, on_disconnect: called for each RPC connection. They must not raise.
        """
        self._network = network
        self._dispatcher = dispatcher
        self._raft = raft
        self._on_connect = on_connect
        self._on_disconnect = on_disconnect
        self._max_streams = max_streams
        self._max_per_address = max_streams_per_address
        self._streams: dict[ByteStream, asyncio.Task[None]] = {}
        self._hosts: dict[str, int] = {}
        self._connections: dict[Connection, None] = {}
        self._rejections = Refusals()
        self._listening: Listening | None = None
        self._aliases: list[Listening] = []
        self._closed = False

    @property
    def address(self) -> str:
        """The bound host:port. Valid only after `start`."""
        assert self._listening is not None, "the listener was not started"
        return self._listening.address

    @property
    def connections(self) -> list[Connection]:
        """The open connections, oldest first."""
        return list(self._connections)

    async def start(self, address: str) -> None:
        """Start listening. Raises ConfigError on failure."""
        self._listening = await self._network.listen(address, self._accept)

    async def add_address(self, address: str) -> None:
        """Serve on another address too, within the same limits. Raises ConfigError when it cannot be opened."""
        self._aliases.append(await self._network.listen(address, self._accept))

    async def close(self) -> None:
        """Stop accepting, close every stream, including Raft's, and wait for them to finish."""
        self._closed = True
        if self._listening is not None:
            await self._listening.close()
        for alias in self._aliases:
            await alias.close()
        for connection in self._connections:
            connection.close()
        tasks = list(self._streams.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _accept(self, stream: ByteStream) -> None:
        host = stream.peer_address.rpartition(":")[0]
        host_streams = self._hosts.get(host, 0)
        if self._closed:
            stream.abort()
            return
        if len(self._streams) >= self._max_streams or host_streams >= self._max_per_address:
            self._reject(stream, "too many connections")
            return
        task = asyncio.current_task()
        assert task is not None
        self._hosts[host] = host_streams + 1
        self._streams[stream] = task
        try:
            await self._route(stream)
        finally:
            del self._streams[stream]
            self._hosts[host] -= 1
            if not self._hosts[host]:
                del self._hosts[host]

    async def _route(self, stream: ByteStream) -> None:
        try:
            async with asyncio.timeout(FIRST_BYTE_TIMEOUT_S):
                first = await stream.read(1)
        except TimeoutError:
            self._reject(stream, "it sent nothing")
            return
        except OSError as error:
            self._reject(stream, f"it failed before sending anything: {error}")
            return
        if first == CALLS:
            await self._serve_calls(stream)
        elif first == RAFT:
            await self._serve_raft(stream)
        elif first:
            self._reject(stream, f"first byte {first.hex()} is neither raft nor calls")

    async def _serve_calls(self, stream: ByteStream) -> None:
        connection = Connection(stream, self._dispatcher, dialer=False)
        self._connections[connection] = None
        try:
            if self._on_connect is not None:
                self._on_connect(connection)
            await connection.run()
        finally:
            del self._connections[connection]
            if self._on_disconnect is not None:
                self._on_disconnect(connection)

    async def _serve_raft(self, stream: ByteStream) -> None:
        if self._raft is None:
            self._reject(stream, "this agent does not run raft")
        elif stream.peer.role != "server":
            self._reject(stream, f"{stream.peer.name} may not speak raft: it is not a server")
        else:
            try:
                await self._raft(stream)
            except PermissionDeniedError as error:
                self._reject(stream, str(error))
            finally:
                stream.close()

    def _reject(self, stream: ByteStream, reason: str) -> None:
        self._rejections.report(stream.peer_address, reason, asyncio.get_running_loop().time())
        stream.abort()
