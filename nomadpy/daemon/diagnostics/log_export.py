"""Serve this process's log file to authorized callers."""

import asyncio
import base64
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.models.calls import LogExport
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import inspection
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.cluster.peers.named_server import address_of

if TYPE_CHECKING:
    from nomadpy.server.server import Server

FRAME_BYTES = 64 << 10


class LogExporter:
    """The handlers of one process."""

    def __init__(self, path: Callable[[], Path | None]) -> None:
        """path: the log file, None where there is none."""
        self._path = path

    def serve_node(self, dispatcher: Dispatcher) -> None:
        """Register the handlers for this process's client."""
        dispatcher.register_stream(inspection.NODE_LOG, self._send)

    def serve_server(self, server: Server) -> None:
        """Register the handlers for this process's server, forwarding requests for other servers."""

        async def routed(context: CallContext, request: LogExport, stream: Stream) -> None:
            address = address_of(server.core, server.members, request.server_id)
            if address == server.settings.rpc_address:
                await self._send(context, request, stream)
                return
            async with server.router.open_at(address, inspection.LOG, request) as remote:
                while (chunk := await remote.receive()) is not None:
                    await stream.send(chunk)

        server.router.register_stream(inspection.LOG, routed)

    async def _send(self, _: CallContext, request: LogExport, stream: Stream) -> None:
        """Send the file's current contents, excluding anything written in the meantime."""
        path = self._path()
        if path is None:
            raise InvalidRequestError(
                "this agent has no log file; set log_file in its configuration, or read its "
                "standard error"
            )
        try:
            file = await asyncio.to_thread(path.open, "rb")
        except OSError as cause:
            raise NotFoundError(f"cannot read the log file {path}: {cause.strerror}") from cause
        with file:
            remaining = path.stat().st_size
            while remaining and (
                part := await asyncio.to_thread(file.read, min(remaining, FRAME_BYTES))
            ):
                remaining -= len(part)
                if request.plain:
                    await stream.send(part)
                else:
                    await stream.send(b'{"Data":"' + base64.b64encode(part) + b'"}')
