"""A replacement for `loop.sock_accept` that is safe to cancel.

If a connection arrives in the iteration that cancels `sock_accept`, asyncio accepts it anyway, logs an InvalidStateError,
and drops the socket without closing it.
"""

import asyncio
import socket
from typing import Any


async def accept_connection(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Return a non-blocking connection and its peer's address. `listener` must be non-blocking. Raises OSError."""
    loop = asyncio.get_running_loop()
    accepted: asyncio.Future[tuple[socket.socket, Any]] = loop.create_future()

    def attempt() -> None:
        if accepted.done():
            return
        try:
            connection, peer = listener.accept()
        except BlockingIOError:
            return
        except OSError as error:
            accepted.set_exception(error)
            return
        connection.setblocking(False)
        accepted.set_result((connection, peer))

    attempt()
    if accepted.done():
        return accepted.result()
    descriptor = listener.fileno()
    loop.add_reader(descriptor, attempt)
    try:
        return await accepted
    except asyncio.CancelledError:
        if not accepted.cancelled() and accepted.exception() is None:
            accepted.result()[0].close()
        raise
    finally:
        loop.remove_reader(descriptor)
