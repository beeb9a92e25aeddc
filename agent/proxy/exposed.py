"""Serve Connect's `expose` paths: a port in an allocation's network that lets only some HTTP paths through to a task."""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Mapping

from nomadpy.agent.proxy.table import Resident

MAX_HEAD = 16 * 1024
MAX_OPEN = 64
"""Concurrent requests per allocation. Additional connections are closed."""
TIMEOUT_S = 60.0
_METHODS = (b"GET", b"HEAD")
_DROPPED = (b"connection", b"content-length", b"transfer-encoding", b"upgrade", b"expect")


class ExposedPaths:
    """Forwards one request per connection, without a body, so that no second request can ride on an allowed one."""

    def __init__(
        self, tasks: asyncio.TaskGroup, dial: Callable[[Resident, int], socket.socket]
    ) -> None:
        """dial: connects to a port inside an allocation's network. Raises OSError."""
        self._tasks = tasks
        self._dial = dial
        self._open: Counter[str] = Counter()

    def accept(self, client: socket.socket, owner: Resident | None, port: int) -> None:
        """Accept a connection to a port in `owner`'s network."""
        if owner is None or self._open[owner.alloc_id] >= MAX_OPEN:
            client.close()
            return
        self._open[owner.alloc_id] += 1
        self._tasks.create_task(self._serve(client, owner, port), name="exposed path")

    async def _serve(self, client: socket.socket, owner: Resident, port: int) -> None:
        targets = {
            exposed.path: exposed.target for exposed in owner.exposed if exposed.port == port
        }
        loop = asyncio.get_running_loop()
        try:
            client.setblocking(False)
            async with asyncio.timeout(TIMEOUT_S):
                head = b""
                while b"\r\n\r\n" not in head and len(head) < MAX_HEAD:
                    if not (data := await loop.sock_recv(client, MAX_HEAD)):
                        return
                    head += data
                await self._respond(client, owner, route(head, targets))
        except OSError:
            # One side disconnected or took too long.
            return
        finally:
            client.close()
            self._open -= Counter([owner.alloc_id])

    async def _respond(
        self, client: socket.socket, owner: Resident, routed: tuple[int, bytes] | None
    ) -> None:
        loop = asyncio.get_running_loop()
        if routed is None:
            await loop.sock_sendall(client, _empty_response("404 Not Found"))
            return
        try:
            task = self._dial(owner, routed[0])
        except OSError:
            await loop.sock_sendall(client, _empty_response("503 Service Unavailable"))
            return
        with task:
            await loop.sock_sendall(task, routed[1])
            while data := await loop.sock_recv(task, 65_536):
                await loop.sock_sendall(client, data)


def route(received: bytes, targets: Mapping[str, int]) -> tuple[int, bytes] | None:
    """Return the task's port and the request to send there, or None unless it is a GET or HEAD of an exposed path."""
    head, complete, _ = received.partition(b"\r\n\r\n")
    first, *headers = lines = head.split(b"\r\n")
    words = first.split(b" ")
    if not complete or any(b"\n" in line or b"\r" in line for line in lines):
        return None
    if len(words) != 3 or words[0] not in _METHODS or not words[2].startswith(b"HTTP/1."):
        return None
    port = targets.get(words[1].partition(b"?")[0].decode("latin-1"))
    if port is None:
        return None
    kept = [
        header for header in headers if header.partition(b":")[0].strip().lower() not in _DROPPED
    ]
    return port, b"\r\n".join((first, *kept, b"Connection: close", b"", b""))


def _empty_response(status: str) -> bytes:
    return f"HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode()
