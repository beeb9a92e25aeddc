"""The proxy's control socket, and the handover request that a new process sends to replace the old one."""

import asyncio
import os
import socket
import struct
from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.agent.proxy.messages import FDS_AT_ONCE, MAX_MESSAGE, SOCKET, Request, Status
from nomadpy.runtime.event_loop.accept import accept_connection

ACCEPT_PAUSE_S = 0.1
REQUEST_S = 30.0
"""The timeout for reading a request and for writing its response."""

Answer = tuple[Status, list[socket.socket]]
Handle = Callable[[Request], Awaitable[Answer]]

_encode = msgspec.json.encode


class Control:
    """Serves control requests, one per connection."""

    def __init__(self, handle: Handle, keep: Callable[[], None]) -> None:
        """keep: called when sockets that `handle` returned did not arrive."""
        self._handle = handle
        self._keep = keep

    async def serve(self) -> None:
        """Listen in the working directory, replacing any older process, and serve forever."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listener:
            temp_name = f"{SOCKET}.{os.getpid()}"
            listener.bind(temp_name)
            os.chmod(temp_name, 0o600)
            listener.listen(64)
            os.rename(temp_name, SOCKET)
            async with asyncio.TaskGroup() as group:
                while True:
                    try:
                        sock, _ = await accept_connection(listener)
                    except OSError:
                        # Connections may have used up all file descriptors; keep serving them.
                        await asyncio.sleep(ACCEPT_PAUSE_S)
                        continue
                    group.create_task(self._serve_request(sock), name="request")

    async def _serve_request(self, sock: socket.socket) -> None:
        with sock:
            try:
                async with asyncio.timeout(REQUEST_S):
                    body = await receive(sock)
                status, handed = await self._handle(msgspec.json.decode(body, type=Request))
            except OSError, msgspec.MsgspecError:
                # The agent disconnected, or sent a request that this version does not support.
                return
            try:
                async with asyncio.timeout(REQUEST_S):
                    await send(sock, _encode(status), [listener.fileno() for listener in handed])
            except OSError:
                if handed:
                    self._keep()
                return
            for listener in handed:
                listener.close()


async def take_over() -> tuple[Status, list[socket.socket]] | None:
    """Request the listening sockets of the process that serves the working directory; None if there is none.

    Raises TimeoutError or OSError if the handover is interrupted.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
        try:
            sock.connect(SOCKET)
        except FileNotFoundError, ConnectionRefusedError:
            return None
        async with asyncio.timeout(REQUEST_S):
            await send(sock, _encode(Request(op="hand_over")))
            fds: list[int] = []
            status = msgspec.json.decode(await receive(sock, fds), type=Status)
    return status, [socket.socket(fileno=fd) for fd in fds]


async def send(sock: socket.socket, body: bytes, fds: list[int] | None = None) -> None:
    """Send one message, preceded by single bytes that carry the file descriptors."""
    loop = asyncio.get_running_loop()
    count = len(fds or ())
    await loop.sock_sendall(sock, struct.pack(">II", len(body), count))
    for first in range(0, count, FDS_AT_ONCE):
        part = (fds or [])[first : first + FDS_AT_ONCE]
        while True:
            try:
                socket.send_fds(sock, [b"."], part)
                break
            except BlockingIOError:
                await asyncio.sleep(0.01)
    await loop.sock_sendall(sock, body)


async def receive(sock: socket.socket, fds: list[int] | None = None) -> bytes:
    """Receive one message, appending its descriptors to `fds`. Raises OSError if it is truncated or too long."""
    size, count = struct.unpack(">II", await _recv_exactly(sock, 8))
    if size > MAX_MESSAGE or (count and fds is None):
        raise ConnectionError("invalid control message")
    while fds is not None and len(fds) < count:
        try:
            data, received_fds, _, _ = socket.recv_fds(sock, 1, FDS_AT_ONCE)
        except BlockingIOError:
            await asyncio.sleep(0.01)
            continue
        if not data:
            raise ConnectionResetError("connection closed")
        fds += received_fds
    return await _recv_exactly(sock, size)


async def _recv_exactly(sock: socket.socket, count: int) -> bytes:
    loop = asyncio.get_running_loop()
    data = bytearray()
    while len(data) < count:
        part = await loop.sock_recv(sock, min(count - len(data), 1 << 20))
        if not part:
            raise ConnectionResetError("connection closed")
        data += part
    return bytes(data)
