"""Real servers and their HTTP APIs on virtual time, reached through in-memory connections.

Everything from the request's bytes to the Raft log is the product's code. Sockets, threads and the disk are the simulator's,
so the same requests always run the same code.
"""

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from aiohttp import web

from nomadpy.api.app import create_app
from nomadpy.api.consul.app import create_consul_app
from nomadpy.api.consul.context import ConsulApi, ConsulSettings
from nomadpy.api.context import ApiConfig
from nomadpy.api.listener.server import ApiServer
from nomadpy.config.model import Config
from nomadpy.daemon.local_node import LocalNode
from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.runtime.metrics import Registry
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.loop import SimClock
from tests.support.server.server_world import FOREVER_S, World, WorldServer

_CONTENT_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)


class HttpConnection(asyncio.Transport):
    """One keep-alive connection. The server uses it as its transport."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": ("127.0.0.1", 50000), "sockname": ("127.0.0.1", 4646)})
        self._protocol = protocol
        self._received = b""
        self._response: asyncio.Future[None] | None = None
        protocol.connection_made(self)

    async def request(self, method: str, path: str, body: bytes = b"") -> bytes:
        """Return the response's body. Raises RuntimeError unless the status is 200."""
        head = f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1:4646\r\nAccept: */*\r\n"
        if body:
            head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        self._received = b""
        self._response = asyncio.get_running_loop().create_future()
        self._protocol.data_received(f"{head}\r\n".encode() + body)
        await self._response
        if not self._received.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{method} {path} failed: {self._received.decode()}")
        return self._received.partition(b"\r\n\r\n")[2]

    def write(self, data: Any) -> None:
        self._received += bytes(data)
        head, separator, body = self._received.partition(b"\r\n\r\n")
        length = _CONTENT_LENGTH.search(head)
        if separator and length and len(body) >= int(length[1]) and self._response is not None:
            self._response.set_result(None)

    def is_closing(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def close(self) -> None:
        """There is no socket to close."""

    abort = close


class VirtualApi(ApiServer):
    """An API server without listeners."""

    def connect(self) -> HttpConnection:
        return HttpConnection(self._protocol())


@dataclass(frozen=True)
class VirtualCluster:
    """The servers, and the leader's two APIs."""

    world: World
    api: VirtualApi
    consul_api: VirtualApi


@contextlib.asynccontextmanager
async def virtual_cluster(servers: int) -> AsyncIterator[VirtualCluster]:
    """Start servers that take no snapshots and whose nodes need no heartbeats."""
    cluster = SimCluster(1, servers=servers, clients=0, snapshot_entries=10**9)
    settings = dict.fromkeys(
        ("heartbeat_min_ttl_s", "heartbeat_failover_ttl_s", "state_check_interval_s"), FOREVER_S
    )
    cluster.servers = [WorldServer(cluster, number, settings) for number in range(servers)]
    world = World(cluster)
    try:
        await cluster.start()
        await world.until(lambda: world.state.active_root_key(), "a leader with a root key")
        api = VirtualApi(_main_app(world.leader))
        consul_api = VirtualApi(_consul_app(api))
        await api.start()
        await consul_api.start()
        yield VirtualCluster(world, api, consul_api)
    finally:
        await cluster.close()


def _main_app(leader: ServerProcess) -> web.Application:
    local = LocalNode(
        Config(),
        Registry(SimClock(asyncio.get_running_loop())),
        server=leader,
        agent=None,
        servers=None,
        http="127.0.0.1:4646",
        rpc="127.0.0.1:4647",
        reload=str,
    )
    config = ApiConfig(addresses=(), max_connections_per_client=0)
    return create_app(leader.server, local, config, guard=leader.dispatcher.guard)


def _consul_app(api: ApiServer) -> web.Application:
    main = api.context
    settings = ConsulSettings(
        node_name="bench", datacenter="dc1", address="127.0.0.1", anonymous=frozenset({"kv:write"})
    )
    return create_consul_app(
        ConsulApi(
            caller=main.caller,
            local=main.local,
            guard=main.guard,
            config=main.config,
            settings=settings,
        )
    )
