"""Collect the output of a finished task, or of a command that runs in a task."""

import base64
import contextlib
import json
import selectors
from collections import deque
from collections.abc import Iterator
from typing import Any

from nomadpy.api_client.permission_errors import DENIED, explained
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.runtime.errors import (
    IndefiniteError,
    NotFoundError,
    PermissionDeniedError,
    ValidationError,
)
from nomadpy.sdk._cancellation import Deadline
from nomadpy.sdk._connection import Connection
from nomadpy.sdk._errors import WaitTimeoutError
from nomadpy.sdk._results import Output
from nomadpy.sdk._transport import Transport
lazy from nomadpy.api_client.websocket import WebSocket

MAX_EXEC_OUTPUT_MB = 256
_HEARTBEAT_S = 10.0
_CHUNK_BYTES = 8 * 1024
"""Small enough that a writable socket accepts its message without blocking."""


def with_task(allocs: list[AllocationListStub], task: str) -> tuple[list[AllocationListStub], str]:
    """Return the allocations that have a task, and its name, which is optional if there is only one."""
    names = sorted({name for alloc in allocs for name in alloc.task_states or ()})
    if not names:
        raise NotFoundError("The job has no allocation to use. Check its health.")
    if task not in names and (task or len(names) > 1):
        raise ValidationError(f"Set task to one of: {', '.join(names)}")
    task = task or names[0]
    return [alloc for alloc in allocs if task in (alloc.task_states or ())], task


def finished_output(
    transport: Transport, allocs: list[AllocationListStub], task: str
) -> Output | None:
    """Return the output of a task in a finished job's last allocation, or None if the task never exited."""
    if not allocs:
        return None
    version = max(alloc.job_version for alloc in allocs)
    allocs, task = with_task([alloc for alloc in allocs if alloc.job_version == version], task)
    if len({alloc.node_id if alloc.job_type == "sysbatch" else alloc.name for alloc in allocs}) > 1:
        raise ValidationError(
            f'Task "{task}" has several instances. Use wait() and logs() instead.'
        )
    alloc = max(allocs, key=lambda alloc: alloc.create_index)
    events = (alloc.task_states or {})[task].events or ()
    exits = [event for event in events if event.type == "Terminated"]
    if not exits:
        return None
    stdout = read_log(transport, alloc.id, task, "stdout")
    stderr = read_log(transport, alloc.id, task, "stderr")
    last = exits[-1]
    return Output(128 + last.signal if last.signal else last.exit_code, stdout, stderr)


def read_log(transport: Transport, alloc_id: str, task: str, stream: str) -> bytes:
    """Return a task's whole stdout or stderr log from its node."""
    query = {"task": task, "origin": "start", "plain": True, "type": stream}
    return transport.get(f"/v1/client/fs/logs/{alloc_id}", query).body


def execute(
    transport: Transport,
    alloc_id: str,
    task: str,
    command: list[str],
    stdin: bytes,
    deadline: Deadline,
) -> Output:
    """Run a command once. It is never retried, because nothing would deduplicate it."""
    query = {"task": task, "command": json.dumps(command), "tty": False}
    with transport.connection() as connection, connection.open_socket() as socket:
        target = connection.target(f"/v1/client/allocation/{alloc_id}/exec", query)
        try:
            session = WebSocket(socket, connection.host, target, connection.settings.token)
            with contextlib.closing(session):
                return _collect(_exchange(connection, session, stdin, deadline))
        except OSError as error:
            raise IndefiniteError(
                f"The command may have run, but the connection failed: {error}"
            ) from None


def _collect(messages: Iterator[dict[str, Any]]) -> Output:
    stdout, stderr = bytearray(), bytearray()
    while True:
        message = next(messages)
        stdout += base64.b64decode((message.get("stdout") or {}).get("data", ""))
        stderr += base64.b64decode((message.get("stderr") or {}).get("data", ""))
        if len(stdout) + len(stderr) > MAX_EXEC_OUTPUT_MB << 20:
            raise IndefiniteError(
                f"The command printed more than {MAX_EXEC_OUTPUT_MB} MiB. Redirect its output to a file."
            )
        if message.get("exited"):
            exit_code = (message.get("result") or {}).get("exit_code", 0)
            return Output(exit_code, bytes(stdout), bytes(stderr))


def _exchange(
    connection: Connection, session: WebSocket, stdin: bytes, deadline: Deadline
) -> Iterator[dict[str, Any]]:
    """Yield the node's messages while sending stdin. A command may not read until its output has been read."""
    unsent: deque[object] = deque(
        {"stdin": {"data": base64.b64encode(stdin[start : start + _CHUNK_BYTES]).decode()}}
        for start in range(0, len(stdin), _CHUNK_BYTES)
    )
    unsent.append({"stdin": {"close": True}})
    with selectors.DefaultSelector() as selector:
        selector.register(session, selectors.EVENT_READ)
        while deadline.remaining_s:
            if session.pending:
                yield _receive(connection, session)
                continue
            selector.modify(
                session, selectors.EVENT_READ | (selectors.EVENT_WRITE if unsent else 0)
            )
            ready = selector.select(min(_HEARTBEAT_S, deadline.remaining_s))
            if not ready:
                unsent.append({})
            elif ready[0][1] & selectors.EVENT_READ:
                session.read()
            else:
                # The next read reports the exit code or the lost connection.
                with contextlib.suppress(OSError):
                    session.send(json.dumps(unsent.popleft()))
    raise WaitTimeoutError("The command did not exit before the timeout.")


def _receive(connection: Connection, session: WebSocket) -> dict[str, Any]:
    message = session.receive()
    if isinstance(message, str):
        return dict(json.loads(message))
    denied, _, reason = message.reason.partition(": ")
    if denied == DENIED:
        raise PermissionDeniedError(f"{DENIED}. {explained(connection, reason)}")
    raise IndefiniteError(f"The session closed without an exit code: {message.reason}")
