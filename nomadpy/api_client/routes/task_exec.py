"""Run a command in a task without a terminal."""

import base64
import contextlib
import itertools
import json
import select
from collections.abc import Iterable, Iterator
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.runtime.printable import one_line
lazy from nomadpy.api_client.websocket import WebSocket

_HEARTBEAT_S = 10.0
_MAX_ERROR_BYTES = 2000


class CommandError(CliError):
    """A command ran and failed. The message is the end of its stderr."""


def stream(
    client: Client,
    alloc_id: str,
    task: str,
    command: list[str],
    stdin: Iterable[bytes] = (),
    *,
    with_stderr: bool = False,
    warns: bool = False,
) -> Iterator[bytes]:
    """Yield a command's stdout, and b"" while it is silent. warns: show its stderr as a warning if it succeeds. Raises CliError."""
    query = {"task": task, "command": json.dumps(command), "tty": False}
    target, errors = client.target(f"/v1/client/allocation/{alloc_id}/exec", query), b""
    try:
        session = WebSocket(client.open_socket(), client.host, target, client.settings.token)
        with contextlib.closing(session):
            for message in _exchange(session, stdin):
                errors = (errors + _data(message, "stderr"))[-_MAX_ERROR_BYTES:]
                yield _data(message, "stdout") + (_data(message, "stderr") if with_stderr else b"")
                if message.get("exited"):
                    reason = one_line(" ".join(errors.decode(errors="replace").split()))
                    if code := (message.get("result") or {}).get("exit_code"):
                        raise CommandError(reason or f"exit code {code}")
                    if warns and reason:
                        client.warn(reason)
                    return
    except OSError as error:
        raise CliError(f"Lost the connection to allocation {alloc_id[:8]}: {error}") from error


def _exchange(session: WebSocket, stdin: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    chunks = (
        {"stdin": {"data": base64.b64encode(data).decode()}} if data else {} for data in stdin
    )
    outgoing: Iterator[object] = itertools.chain(chunks, [{"stdin": {"close": True}}])
    while True:
        while session.pending:
            if not isinstance(text := session.receive(), str):
                raise CliError(f"Error executing: {text.reason or 'the session ended early'}")
            yield json.loads(text)
        message = next(outgoing, None)
        if select.select([session], [], [], _HEARTBEAT_S if message is None else 0)[0]:
            session.read()
        elif message is None:
            message = {}
            yield {}
        if message is not None:
            # The next read reports the exit code or the lost connection.
            with contextlib.suppress(OSError):
                session.send(json.dumps(message))


def _data(message: dict[str, Any], channel: str) -> bytes:
    return base64.b64decode((message.get(channel) or {}).get("data") or "")
