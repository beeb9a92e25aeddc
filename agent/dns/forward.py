"""Forward queries for other domains, unchanged, to upstream DNS servers."""

import asyncio
import os
import socket
from collections.abc import Collection

from nomadpy.agent.dns.settings import PORT, Address

ANSWER_S = 5.0
"""The total timeout of a query, which matches the default in resolv.conf(5)."""
NEXT_SERVER_S = 1.5
"""After this time, the next server is also queried."""
MAX_SERVERS = 3
RESOLV_CONF = "/etc/resolv.conf"
LOOK_S = 5.0
"""How long the host's resolv.conf is cached."""
_MAX_FILE = 64 * 1024
_SERVER_FAILED, _REFUSED = 2, 5


class Forwarder:
    """Forwards queries, preferring the server that responded last."""

    def __init__(self, loop: asyncio.AbstractEventLoop, path: str = RESOLV_CONF) -> None:
        """path: the host's resolv.conf."""
        self._loop = loop
        self._path = path
        self._read_s = -LOOK_S
        self._host_servers: list[Address] = []
        self._best: Address | None = None
        self.chosen: tuple[Address, ...] = ()
        self.own: Collection[Address] = ()

    async def request(self, data: bytes, *, stream: bool) -> bytes:
        """Return the first good answer, else the last bad one; b"" if no server answers. stream: use TCP."""
        result, untried = b"", self._servers()
        queries: dict[asyncio.Task[bytes], Address] = {}
        deadline = self._loop.time() + ANSWER_S
        async with asyncio.TaskGroup() as group:
            while (untried or queries) and (left_s := deadline - self._loop.time()) > 0:
                if untried:
                    server = untried.pop(0)
                    queries[group.create_task(self._query(data, server, stream=stream))] = server
                done, _ = await asyncio.wait(
                    queries,
                    timeout=min(NEXT_SERVER_S, left_s) if untried else left_s,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for query in [task for task in queries if task in done]:
                    server, response = queries.pop(query), query.result()
                    result = response or result
                    if response and response[3] & 0x0F not in (_SERVER_FAILED, _REFUSED):
                        self._best, deadline = server, 0.0
                        break
            for query in queries:
                query.cancel()
        return result

    async def _query(self, data: bytes, server: Address, *, stream: bool) -> bytes:
        try:
            return await (self._query_tcp if stream else self._by_udp)(data, server)
        except OSError, EOFError:
            return b""

    def _servers(self) -> list[Address]:
        if not self.chosen and self._loop.time() - self._read_s >= LOOK_S:
            self._host_servers = servers_of(_text(self._path))
            self._read_s = self._loop.time()
        # Forwarding to one of our own addresses would loop.
        known = [server for server in self.chosen or self._host_servers if server not in self.own]
        return sorted(known[:MAX_SERVERS], key=lambda server: server != self._best)

    async def _by_udp(self, data: bytes, server: Address) -> bytes:
        # Use a new socket per query, so that the source port is as hard to guess as the query ID.
        with _socket(server, socket.SOCK_DGRAM) as sock:
            await self._loop.sock_sendall(sock, data)
            while True:
                response = await self._loop.sock_recv(sock, 65_535)
                if _is_response_to(response, data):
                    return response

    async def _query_tcp(self, data: bytes, server: Address) -> bytes:
        host, port = server
        reader, writer = await asyncio.open_connection(host, port)
        try:
            writer.write(len(data).to_bytes(2, "big") + data)
            size = int.from_bytes(await reader.readexactly(2), "big")
            response = await reader.readexactly(size)
        finally:
            writer.close()
        if not _is_response_to(response, data):
            raise ConnectionError("the response does not match the query")
        return response


def servers_of(text: str) -> list[Address]:
    """The DNS servers in a resolv.conf."""
    lines = [line.split() for line in text.splitlines()]
    return [(words[1], PORT) for words in lines if len(words) > 1 and words[0] == "nameserver"]


def _is_response_to(response: bytes, query: bytes) -> bool:
    return len(response) >= 12 and response[:2] == query[:2] and bool(response[2] & 0x80)


def _socket(server: Address, kind: int) -> socket.socket:
    """Return a connected nonblocking socket. Raises OSError, including for an invalid address."""
    family, _, _, _, where = socket.getaddrinfo(*server, type=kind, flags=socket.AI_NUMERICHOST)[0]
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK)
    try:
        sock.connect(where)
    except BaseException:
        sock.close()
        raise
    return sock


def _text(path: str) -> str:
    try:
        with open(os.path.abspath(path), encoding="utf-8", errors="replace") as file:
            return file.read(_MAX_FILE)
    except OSError:
        return ""
