"""Relay a local TCP connection to an allocation's port. agent/port_forward.py describes the messages."""

import base64
import contextlib
import json
import select
import socket
import ssl

from websockets.protocol import State

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.websocket import Closed, WebSocket
from nomadpy.runtime.clock import SystemClock

_CHUNK_BYTES = 64 * 1024
_KEEPALIVE_S = 10.0
_ACCEPT_S = 30.0
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class PortForward(WebSocket):
    """One connection. Methods raise CliError and OSError."""

    def __init__(self, client: Client, alloc_id: str, port: str) -> None:
        """Have the node check the token and the port. The application sees no connection until `relay`."""
        self._to_node: bytearray | None = None
        self._to_local = bytearray()
        self._remote_closed = self._done = False
        path = f"/v1/client/allocation/{escaped(alloc_id)}/port-forward"
        with contextlib.ExitStack() as on_error:
            connection = on_error.enter_context(client.open_socket())
            target = client.target(path, {"port": port})
            super().__init__(connection, client.host, target, client.settings.token)
            connection.settimeout(_ACCEPT_S)
            self._handle_message()
            on_error.pop_all()

    def relay(self, local: socket.socket) -> None:
        """Copy both ways until both sides finish. Neither direction blocks the other, and each buffers one chunk."""
        to_node = self._to_node = bytearray()
        to_local, remote, clock = self._to_local, self._socket, SystemClock()
        local.setblocking(False)
        remote.setblocking(False)
        is_reading, keepalive_s = True, clock.monotonic()
        while not self._done:
            if self.pending and not to_local:
                self._handle_message()
                if self._remote_closed:
                    with contextlib.suppress(OSError):
                        local.shutdown(socket.SHUT_WR)
                continue
            may_send = not to_node and self._protocol.state is State.OPEN
            if may_send and clock.monotonic() >= keepalive_s:
                keepalive_s = clock.monotonic() + _KEEPALIVE_S
                self.send("{}")
            readers = [local] if is_reading and may_send else []
            readers += [] if to_local else [remote]
            unsent = {end: data for end, data in ((local, to_local), (remote, to_node)) if data}
            readable, writable, _ = select.select(readers, list(unsent), [], _KEEPALIVE_S)
            for end in writable:
                with contextlib.suppress(*_WOULD_BLOCK):
                    del unsent[end][: end.send(unsent[end])]
            if local in readable:
                data = local.recv(_CHUNK_BYTES)
                is_reading = bool(data)
                message = {"data": base64.b64encode(data).decode()} if data else {"close": True}
                self.send(json.dumps(message))
            if remote in readable:
                with contextlib.suppress(*_WOULD_BLOCK):
                    self.read()

    def _handle_message(self) -> None:
        text = self.receive()
        if isinstance(text, Closed):
            raise CliError(f"Error forwarding: {text.reason or 'the agent closed the connection'}")
        message = json.loads(text)
        self._to_local += base64.b64decode(message.get("data", ""))
        self._remote_closed, self._done = "close" in message, "done" in message

    def _flush(self) -> None:
        if self._to_node is None:
            super()._flush()
        else:
            self._to_node += b"".join(self._protocol.data_to_send())
