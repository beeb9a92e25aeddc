"""Exchange text messages with an agent over a WebSocket. The `websockets` library implements the protocol.

Its sans-I/O layer lets callers `select` on the socket next to a terminal, without threads. Import this module only when a
session starts, because the library is slow to load.
"""

import collections
import contextlib
import socket
from typing import NamedTuple

from websockets.client import ClientProtocol
from websockets.exceptions import InvalidStatus
from websockets.frames import DATA_OPCODES, CloseCode, Frame
from websockets.protocol import State
from websockets.uri import WebSocketURI

from nomadpy.acl.missing_permission import HEADER
from nomadpy.api_client.errors import ApiError, CliError

MAX_MESSAGE_BYTES = 4 * 1024 * 1024


class Closed(NamedTuple):
    """How the peer closed the connection. Code 1000 is a normal close, and 1006 means there was no close frame."""

    code: int
    reason: str


class WebSocket:
    """A blocking WebSocket on a connected TCP, TLS or Unix socket."""

    def __init__(self, connection: socket.socket, host: str, target: str, token: str) -> None:
        """Perform the upgrade handshake. Raises ApiError if the server rejects it."""
        self._socket = connection
        self._frames: collections.deque[Frame] = collections.deque()
        uri = WebSocketURI(secure=False, host="localhost", port=80, path=target, query="")
        self._protocol = protocol = ClientProtocol(uri, max_size=MAX_MESSAGE_BYTES)
        request = protocol.connect()
        del request.headers["Host"]
        request.headers.update({"Host": host, HEADER: "wanted"})
        if token:
            request.headers["X-Nomad-Token"] = token
        protocol.send_request(request)
        self._flush()
        while protocol.state is State.CONNECTING and protocol.handshake_exc is None:
            self.read()
        if isinstance(error := protocol.handshake_exc, InvalidStatus):
            text = error.response.body.decode("utf-8", "replace")
            raise ApiError(error.response.status_code, text, "executing")
        if error is not None:
            raise CliError(
                f"Error executing: the WebSocket upgrade failed: {error}. Check NOMAD_ADDR."
            )
        connection.settimeout(None)

    def fileno(self) -> int:
        """Return the file descriptor, for select."""
        return self._socket.fileno()

    @property
    def pending(self) -> bool:
        """Whether a message or the close status has been read, so that `receive` returns it."""
        return bool(self._frames) or self._protocol.state is not State.OPEN

    def send(self, text: str) -> None:
        """Send a text message. Raises OSError if the connection is closed."""
        if self._protocol.state is not State.OPEN:
            raise BrokenPipeError("the session was closed")
        self._protocol.send_text(text.encode())
        self._flush()

    def receive(self) -> str | Closed:
        """Return the next message or the close status."""
        protocol, message = self._protocol, b""
        while self._frames or protocol.state is State.OPEN:
            if not self._frames:
                self.read()
                continue
            frame = self._frames.popleft()
            message += frame.data
            if frame.fin:
                return message.decode("utf-8", "replace")
        if protocol.close_rcvd is not None:
            return Closed(protocol.close_rcvd.code, protocol.close_rcvd.reason)
        if isinstance(protocol.parser_exc, EOFError):
            return Closed(CloseCode.ABNORMAL_CLOSURE, "the connection was lost")
        raise CliError(f"Error executing: the agent sent an invalid frame: {protocol.parser_exc}")

    def close(self) -> None:
        """Send a close frame if the peer is still connected."""
        with self._socket, contextlib.suppress(OSError):
            if self._protocol.state is State.OPEN:
                self._protocol.send_close(CloseCode.NORMAL_CLOSURE)
                self._flush()

    def read(self) -> None:
        """Read from the socket once, and answer pings."""
        try:
            # This exceeds a TLS record, so no decrypted data is left where select cannot see it.
            data = self._socket.recv(65536)
        except ConnectionError:
            data = b""
        if data:
            self._protocol.receive_data(data)
        else:
            self._protocol.receive_eof()
        for event in self._protocol.events_received():
            if isinstance(event, Frame) and event.opcode in DATA_OPCODES:
                self._frames.append(event)
        # If a pong or close frame cannot be sent, the messages before it must still be delivered.
        with contextlib.suppress(OSError):
            self._flush()

    def _flush(self) -> None:
        for data in filter(None, self._protocol.data_to_send()):
            self._socket.sendall(data)
