"""A real proxy process, and instances behind it."""

import asyncio
import contextlib
import socket
import threading
from typing import Any

from nomadpy.agent.proxy.controller.client import ProxyClient
from nomadpy.agent.proxy.messages import Request, Status
from nomadpy.agent.proxy.stats import ServiceFigures
from nomadpy.agent.proxy.table import Table
from nomadpy.demo.cluster import free_ports
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService

TIMEOUT_S = 10.0


class Backend:
    """Sends its name on each connection, then echoes until the client closes."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.sock = socket.create_server(("127.0.0.1", 0))
        self.instance = ProxiedInstance(
            id=name, address="127.0.0.1", port=self.sock.getsockname()[1]
        )
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self.sock.accept()
                threading.Thread(target=self._repeat, args=(connection,), daemon=True).start()

    def _repeat(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            connection.sendall(self.name.encode())
            while data := connection.recv(65536):
                connection.sendall(data)

    def close(self) -> None:
        """Stop accepting connections, but keep existing ones open."""
        with contextlib.suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)
        self.sock.close()


class World:
    """A process, and instances behind it."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.client = ProxyClient(directory)
        (self.port,) = free_ports(1)

    async def serve(self, *backends: Backend, **kwargs: Any) -> Status:
        """Configure one service with these instances."""
        instances = [backend.instance for backend in backends]
        fields = {"namespace": "default", "name": "web", "port": self.port, **kwargs}
        table = Table(
            services=[ProxiedService(instances=instances, **fields)], addresses=("127.0.0.1",)
        )
        return await self.client.request(Request(op="table", table=table))

    async def stats(self) -> ServiceFigures:
        return (await self.client.request(Request(op="status"))).services[0]

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection("127.0.0.1", self.port)

    async def greeting(self) -> str:
        """The name of the instance that one connection got."""
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await self.connect()
            try:
                return (await reader.readexactly(1)).decode()
            finally:
                writer.close()
