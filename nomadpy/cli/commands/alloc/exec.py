"""The `alloc exec` and `job action` commands, which run a command in a task and attach the local terminal."""

import base64
import contextlib
import json
import os
import select
import signal
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.permission_errors import DENIED, explained
from nomadpy.cli.commands.alloc.commands import TASK, one_task
from nomadpy.cli.commands.alloc.files import chosen_alloc
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_alloc

if TYPE_CHECKING:
    from nomadpy.api_client.websocket import WebSocket

HEARTBEAT_S = 10.0
CHUNK = 8 * 1024
"""Small enough that a writable socket accepts its message without blocking."""


_SESSION = (
    text(
        "e",
        "The escape character. Type it at the start of a line, followed by a period, to close the "
        "session. Use none to disable it.",
        "escape",
    ),
    text("group", "With a job, choose an allocation from this task group.", "group-name"),
    Flag("i", "Forward stdin to the command. Defaults to true."),
    Flag("t", "Allocate a pseudo-terminal. Defaults to true if stdin and stdout are terminals."),
    TASK,
)
_TERMINAL_FLAGS = tuple(flag for flag in _SESSION if flag.name in ("i", "t"))


@command(
    "alloc exec [options] <allocation> <command> [<args>...]",
    "Run a command in a task and exit with that command's exit code. A job name selects the job's newest running allocation.\n\n"
    "Put flags before the allocation ID. Everything after it is passed to the task as the command.",
    flags=(
        text(
            "job",
            "Choose an allocation from this job. The first argument is then the command.",
            "job-id",
        ),
        *_SESSION,
    ),
    operands=(1, None),
    flags_end_after=1,
    examples=("nomadpy alloc exec 5f3a9c1e /bin/sh", "nomadpy alloc exec -task app web env"),
)
def exec_(call: Call) -> int:
    """Run a command in a task."""
    alloc, words = chosen_alloc(call)
    if words and words[0] == "--":
        words = words[1:]
    if not words:
        raise UsageError("Specify a command after the allocation ID")
    query = {"task": one_task(alloc, call.options.text("task")), "command": json.dumps(words)}
    return _connect(call, f"/v1/client/allocation/{alloc['ID']}/exec", query)


@command(
    "job action [options] <action>",
    "Run an action defined in a job file and exit with the action's exit code.",
    flags=(
        text(
            "alloc",
            "The allocation to run the action in. Defaults to a running allocation.",
            "allocation",
        ),
        text("job", "The job that defines the action.", "job-id"),
        *_SESSION,
    ),
    operands=(1, 1),
    examples=("nomadpy job action -job web -group app -task app migrate",),
)
def action(call: Call) -> int:
    """Run an action defined in a job."""
    options, name = call.options, call.operand()
    if options.text("alloc"):
        alloc = find_alloc(call.client, options.text("alloc"))
    elif options.text("job"):
        alloc, _ = chosen_alloc(call)
    else:
        raise UsageError("Specify a job with -job or an allocation with -alloc")
    scope = {"namespace": alloc["Namespace"]}
    path = f"/v1/job/{escaped(alloc['JobID'])}"
    actions = call.client.get(f"{path}/actions", scope, doing="listing actions")
    group_actions = [row for row in actions if row["TaskGroupName"] == alloc["TaskGroup"]]
    tasks = [row["TaskName"] for row in group_actions if row["Name"] == name]
    task = options.text("task") or (tasks[0] if len(tasks) == 1 else "")
    if task not in tasks:
        offered = (
            ", ".join(f"{row['Name']} in task {row['TaskName']}" for row in group_actions) or "none"
        )
        raise CliError(
            f'Action "{name}" was not found or is defined by more than one task. Available actions: {offered}'
        )
    query = {**scope, "task": task, "action": name, "allocID": alloc["ID"]}
    return _connect(call, f"{path}/action", query)


def _connect(call: Call, path: str, query: dict[str, Any]) -> int:
    """Attach the terminal until the command exits."""
    from nomadpy.api_client.websocket import WebSocket

    terminal = sys.stdin.isatty() and sys.stdout.isatty()
    tty = bool(call.options.given.get("t", terminal))
    target = call.client.target(path, {**query, "tty": tty})
    socket = WebSocket(
        call.client.open_socket(), call.client.host, target, call.client.settings.token
    )
    escape = call.options.text("e", "~")
    session = _Session(
        socket,
        stdin=bool(call.options.given.get("i", True)),
        escape=escape if tty and len(escape) == 1 else "",
    )
    try:
        with _raw_terminal() if tty and sys.stdin.isatty() else contextlib.nullcontext():
            return session.run(sized=tty and terminal)
    except _RejectedError as refused:
        raise ApiError(403, DENIED, "executing", explained(call.client, refused.reason)) from None
    finally:
        socket.close()


class _RejectedError(Exception):
    """The agent rejected the session. `reason` comes from acl/missing_permission.py and is empty if the agent gave none."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class _Session:
    """Relays bytes between this process and the WebSocket until the command exits."""

    def __init__(self, socket: WebSocket, *, stdin: bool, escape: str) -> None:
        self._socket = socket
        self._stdin = sys.stdin.fileno() if stdin else -1
        self._escape = escape.encode()
        self._line_start = True
        self._escaping = False
        self._resized = False
        self._exit = 1

    def run(self, *, sized: bool) -> int:
        """Returns the command's exit code."""
        if sized:
            signal.signal(signal.SIGWINCH, lambda *_: setattr(self, "_resized", True))
            self._send_size()
        while True:
            while not self._socket.pending:
                if self._resized:
                    self._resized = False
                    self._send_size()
                ready = self._wait()
                if self._stdin in ready and self._pass_input():
                    return self._exit
                if self._socket.fileno() in ready:
                    self._socket.read()
            message = self._socket.receive()
            if not isinstance(message, str):
                denied, _, reason = message.reason.partition(": ")
                if denied == DENIED:
                    raise _RejectedError(reason)
                if message.code != 1000:
                    raise CliError(
                        f"Error executing: {message.reason or 'the session closed without an exit code'}"
                    )
                return self._exit
            self._show(json.loads(message))

    def _wait(self) -> list[int]:
        """Return the readable descriptors."""
        connection = [self._socket.fileno()]
        if not select.select([], connection, [], 0)[1]:
            # A command may not read more input until its output has been read.
            return select.select(connection, connection, [])[0]
        watched = connection + ([self._stdin] if self._stdin >= 0 else [])
        ready = select.select(watched, [], [], HEARTBEAT_S)[0]
        if not ready:
            self._send({})
        return ready

    def _pass_input(self) -> bool:
        """Forward typed input. Return True if the escape sequence closed the session."""
        data = os.read(self._stdin, CHUNK)
        if not data:
            self._stdin = -1
            self._send({"stdin": {"close": True}})
            return False
        data, leave = self._without_escape(data)
        if data:
            self._send({"stdin": {"data": base64.b64encode(data).decode()}})
        return leave

    def _without_escape(self, data: bytes) -> tuple[bytes, bool]:
        if not self._escape:
            return data, False
        kept = bytearray()
        for value in data:
            byte = bytes([value])
            if self._escaping:
                self._escaping = False
                if byte == b".":
                    return bytes(kept), True
                if byte != self._escape:
                    kept += self._escape
            elif self._line_start and byte == self._escape:
                self._escaping = True
                continue
            kept += byte
            self._line_start = byte in (b"\r", b"\n")
        return bytes(kept), False

    def _show(self, message: dict[str, Any]) -> None:
        for name, out in (("stdout", sys.stdout), ("stderr", sys.stderr)):
            data = (message.get(name) or {}).get("data")
            if data:
                out.buffer.write(base64.b64decode(data))
                out.buffer.flush()
        if message.get("exited"):
            self._exit = int((message.get("result") or {}).get("exit_code", 0))

    def _send(self, message: dict[str, Any]) -> None:
        try:
            self._socket.send(json.dumps(message))
        except OSError:
            # The next read reports the exit code or the lost connection.
            self._stdin = -1

    def _send_size(self) -> None:
        size = os.get_terminal_size(sys.stdout.fileno())
        self._send({"tty_size": {"height": size.lines, "width": size.columns}})


@contextlib.contextmanager
def _raw_terminal() -> Iterator[None]:
    """Put the terminal in raw mode so that every key reaches the task, and always restore it."""
    import termios
    import tty

    stdin_fd = sys.stdin.fileno()
    before = termios.tcgetattr(stdin_fd)
    try:
        tty.setraw(stdin_fd)
        yield
    finally:
        termios.tcsetattr(stdin_fd, termios.TCSADRAIN, before)
