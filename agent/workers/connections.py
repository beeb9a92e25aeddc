"""Keep-alive HTTP connections to one worker.

aiohttp parses the responses. Its client session is not used, because it costs a tenth of the agent's CPU time for a small
run, all for features that must be off here: redirects, proxies, cookies and retries.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping
from typing import NamedTuple

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.http import StreamWriter

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.workers.address import Address
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.task_owner import Tasks

CONNECT_TIMEOUT_S = 5.0
KEEPALIVE_S = 1.0
"""Shorter than that of common servers, because a connection that one closes as a run is sent looks like a crash."""
MAX_HEADERS = 1000
MAX_HEADER_BYTES = 64 << 10
_FIRST_FINAL_STATUS = 200


class ConnectError(OSError):
    """The worker did not accept a connection, so it saw nothing of the request."""


class Response(NamedTuple):
    """A response whose body has not been read yet."""

    status: int
    headers: Mapping[str, str]
    content: aiohttp.StreamReader


class Connections:
    """The idle connections to an address."""

    def __init__(self, address: Address) -> None:
        self.address = address
        host, port, _ = address
        self._authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._idle: list[tuple[ResponseHandler, float]] = []
        """Each with the time of its last use, oldest first."""
        self._sweep: asyncio.TimerHandle | None = None
        self._is_closed = False

    def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | AsyncIterator[bytes] = b"",
    ) -> PendingRequest:
        """Return the context of a request. The target and the headers must be valid, and a streamed body needs a length."""
        fields = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        if isinstance(body, bytes) and method == "POST":
            fields += f"Content-Length: {len(body)}\r\n"
        head = f"{method} {target} HTTP/1.1\r\nHost: {self._authority}\r\nAccept: */*\r\nAccept-Encoding: identity\r\n{fields}\r\n"
        return PendingRequest(self, head.encode(), body)

    async def acquire(self) -> ResponseHandler:
        """Return a connection. Raises ConnectError."""
        loop = asyncio.get_running_loop()
        while self._idle:
            connection, used_s = self._idle.pop()
            if _is_reusable(connection) and loop.time() - used_s < KEEPALIVE_S:
                return connection
            connection.close()
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                return await self._connect(loop)
        except OSError as error:
            raise ConnectError(str(error)) from error

    def release(self, connection: ResponseHandler) -> None:
        """Keep a connection for the next request, if its response is complete."""
        if self._is_closed or not _is_reusable(connection):
            connection.abort()
            return
        loop = asyncio.get_running_loop()
        self._idle.append((connection, loop.time()))
        if self._sweep is None:
            self._sweep = loop.call_later(KEEPALIVE_S, self._close_unused)

    def close(self) -> None:
        """Close the idle connections now, and the others when they are released."""
        self._is_closed = True
        if self._sweep is not None:
            self._sweep.cancel()
        while self._idle:
            self._idle.pop()[0].close()

    async def _connect(self, loop: asyncio.AbstractEventLoop) -> ResponseHandler:
        host, port, netns = self.address
        sock = socket_in(
            netns,
            socket.AF_INET6 if ":" in host else socket.AF_INET,
            socket.SOCK_STREAM,
            socket.IPPROTO_TCP,
        )
        try:
            sock.setblocking(False)
            await loop.sock_connect(sock, (host, port))
            _, connection = await loop.create_connection(lambda: ResponseHandler(loop), sock=sock)
        except BaseException:
            sock.close()
            raise
        connection.set_response_params(
            read_until_eof=True,
            auto_decompress=False,
            max_field_size=MAX_HEADER_BYTES,
            max_headers=MAX_HEADERS,
        )
        return connection

    def _close_unused(self) -> None:
        loop = asyncio.get_running_loop()
        while self._idle and loop.time() - self._idle[0][1] >= KEEPALIVE_S:
            self._idle.pop(0)[0].close()
        self._sweep = (
            loop.call_at(self._idle[0][1] + KEEPALIVE_S, self._close_unused) if self._idle else None
        )


class PendingRequest:
    """One request. Entering it raises ConnectError, aiohttp's ClientError, or its HttpProcessingError for invalid HTTP."""

    def __init__(self, pool: Connections, head: bytes, body: bytes | AsyncIterator[bytes]) -> None:
        self._pool = pool
        self._head = head
        self._body = body
        self._connection: ResponseHandler | None = None
        self._uploads: Tasks | None = None
        self._has_response = False

    async def __aenter__(self) -> Response:
        connection = self._connection = await self._pool.acquire()
        try:
            if connection.transport is None:
                raise ConnectError("the worker closed the connection")
            if isinstance(self._body, bytes):
                connection.transport.write(self._head + self._body)
            else:
                # A server can respond before it has read the body.
                self._uploads = Tasks()
                self._uploads.start(self._upload(connection, self._body), name="worker upload")
            message, content = await connection.read()
            while message.code < _FIRST_FINAL_STATUS and not connection.upgraded:
                message, content = await connection.read()
        except BaseException:
            await self.__aexit__()
            raise
        self._has_response = True
        return Response(message.code, message.headers, content)

    async def __aexit__(self, *_: object) -> None:
        assert self._connection is not None
        if self._uploads or not self._has_response:
            self._connection.force_close()
        self._pool.release(self._connection)
        if self._uploads:
            await self._uploads.close()

    async def _upload(self, connection: ResponseHandler, chunks: AsyncIterator[bytes]) -> None:
        writer = StreamWriter(connection, asyncio.get_running_loop())
        try:
            await writer.write(self._head)
            async for chunk in chunks:
                await writer.write(chunk)
        except ConnectionError:
            connection.force_close()
        except (OSError, NomadError) as error:
            connection.set_exception(aiohttp.ClientOSError(f"failed to read an input: {error}"))


def _is_reusable(connection: ResponseHandler) -> bool:
    return connection.is_connected() and not connection.should_close
