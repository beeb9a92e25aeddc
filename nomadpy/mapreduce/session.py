"""A session with one worker process over `alloc exec`. See nomadpy/mapreduce/worker/protocol.py for the protocol."""

import base64
import contextlib
import json
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.permission_errors import DENIED, explained
from nomadpy.mapreduce.job import TASK
from nomadpy.mapreduce.worker.protocol import CHUNK_BYTES, framed
lazy from nomadpy.api_client.websocket import WebSocket

SILENCE_S = 30.0
_MAX_REPORT_BYTES = 1024 * 1024


class BrokenSessionError(Exception):
    """The worker, or an agent that relays to it, disconnected or stopped responding."""


class CancelledSessionError(Exception):
    """The coordinator no longer needs the result."""


class Session:
    """A blocking, single-threaded session. Methods raise the errors above, or ApiError if the token cannot exec."""

    def __init__(
        self, settings: Settings, alloc_id: str, command: list[str], cancelled: Callable[[], bool]
    ) -> None:
        """`cancelled` is checked before each message, and therefore at least once per heartbeat."""
        self._client = client = Client(settings)
        self._cancelled = cancelled
        query = {"task": TASK, "command": json.dumps(command), "tty": False}
        target = client.target(f"/v1/client/allocation/{alloc_id}/exec", query)
        with self._connected():
            connection = client.open_socket()
            self._socket = WebSocket(connection, client.host, target, settings.token)
            connection.settimeout(SILENCE_S)

    def close(self) -> None:
        """Stop the process."""
        self._socket.close()

    def send(self, order: dict[str, Any], files: Iterable[Iterable[bytes]]) -> None:
        """Send the instructions and their files."""
        # If the worker closed the session, `report` reads the reason.
        with contextlib.suppress(BrokenSessionError):
            self._write(json.dumps(order).encode() + b"\n")
            for file in files:
                for frame in framed(file):
                    self._write(frame)

    def report(self, output: IO[bytes] | None = None) -> dict[str, Any]:
        """Wait for the report and all the output it declares."""
        report: dict[str, Any] = {}
        received, unread, last_line = 0, b"", b""
        while not report or received < report.get("output_bytes", 0):
            message = self._receive()
            if output is not None:
                received += output.write(_data(message, "stdout"))
            *lines, unread = (unread[-_MAX_REPORT_BYTES:] + _data(message, "stderr")).split(b"\n")
            for line in lines:
                try:
                    report.update(json.loads(line))
                except ValueError, TypeError:
                    last_line = line
            if message.get("exited"):
                reason = (
                    last_line.decode("utf-8", "replace") or "stopped, or out of memory (-memory)"
                )
                raise BrokenSessionError(f"the worker process exited: {reason}")
        return report

    def _write(self, data: bytes) -> None:
        for at in range(0, len(data), 2 * CHUNK_BYTES):
            text = base64.b64encode(data[at : at + 2 * CHUNK_BYTES]).decode()
            with self._connected():
                self._socket.send(json.dumps({"stdin": {"data": text}}))

    def _receive(self) -> dict[str, Any]:
        with self._connected():
            message = self._socket.receive()
        if not isinstance(message, str):
            denied, _, reason = message.reason.partition(": ")
            if denied == DENIED:
                raise ApiError(
                    403, DENIED, "connecting to a worker", explained(self._client, reason)
                )
            raise BrokenSessionError(message.reason or "the session was closed")
        return dict(json.loads(message))

    @contextlib.contextmanager
    def _connected(self) -> Iterator[None]:
        if self._cancelled():
            raise CancelledSessionError
        try:
            yield
        except (OSError, CliError) as cause:
            raise BrokenSessionError(str(cause).partition("\n")[0]) from cause


def _data(message: dict[str, Any], stream: str) -> bytes:
    return base64.b64decode((message.get(stream) or {}).get("data") or "")
