"""The supervisor process, one per allocation that needs it.

It owns the tasks' output pipes, writes their logs, reaps them and records their exit status, whether or not the
agent is running. The fork server calls `main` in a new process.

Each connection carries one request: a four-byte big-endian length followed by JSON, plus file descriptors for
`exec`. Responses use the same format.
"""

import array
import fcntl
import json
import os
import select
import signal
import socket
import time
from collections.abc import Callable

from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.drivers.supervisor.tasks import Stream, Task, exec_in

# mypy knows the name; importing typing itself would cost half a megabyte in every supervisor.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

SOCKET = "supervisor.sock"
LOCK = "lock"
ALREADY_RUNS = 3
IDLE_S = 10.0
RETRY_S = 1.0
SHUTDOWN_S = 120.0
"""A task that exits this soon after the supervisor's SIGTERM was interrupted: an init system signals every process at
shutdown, and systemd kills the rest after 90 seconds."""
MAX_REQUEST = 4 * 1024 * 1024
MAX_FDS = 3


class Connection:
    """A request that is being read or is waiting for its response."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.data = bytearray()
        self.fds: list[int] = []
        self.waits_for: Task | None = None
        self.starts: Task | None = None
        self.session: process.Identity | None = None
        self.answered = False

    def close(self) -> None:
        """Close the connection and any file descriptors received on it."""
        for fd in self.fds:
            os.close(fd)
        self.fds = []
        self.sock.close()


class Supervisor:
    """The supervisor's event loop and tasks. It is single-threaded, so nothing here may block for long."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._poll = select.poll()
        self._ready: dict[int, Callable[[], None]] = {}
        self._tasks: dict[str, Task] = {}
        self._connections: dict[int, Connection] = {}
        # Processes that exited while a runtime was creating a container; one may be the container itself.
        self._unclaimed: dict[int, int] = {}
        self._leaving = False
        self._shutdown_until = 0.0
        self._idle_since = _now()
        self._wake, wake_write = os.pipe()
        for fd in (self._wake, wake_write):
            os.set_blocking(fd, False)
        signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.signal(signal.SIGTERM, self._leave)
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGPIPE):
            signal.signal(number, signal.SIG_IGN)
        self._watch(self._wake, self._on_wakeup)
        self._watch(listener.fileno(), self._accept)

    def run(self) -> None:
        """Serve until no task has run for IDLE_S. By then, the records on disk are complete."""
        while True:
            for fd, _ in self._poll.poll(self._timeout_ms()):
                action = self._ready.get(fd)
                if action is not None:
                    action()
            self._finish_drained()
            if not self._is_idle():
                self._idle_since = _now()
            elif self._leaving or _now() - self._idle_since > IDLE_S:
                return

    # -- requests ------------------------------------------------------------------------------

    def _accept(self) -> None:
        try:
            sock, _ = self._listener.accept()
        except OSError:
            return
        sock.setblocking(False)
        connection = Connection(sock)
        self._connections[sock.fileno()] = connection
        self._watch(sock.fileno(), lambda: self._read(connection))

    def _read(self, connection: Connection) -> None:
        ancillary_size = socket.CMSG_SPACE(MAX_FDS * array.array("i").itemsize)
        try:
            data, extra, _, _ = connection.sock.recvmsg(
                65536, ancillary_size, socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            return
        except OSError:
            data, extra = b"", []
        for level, kind, payload in extra:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                fds = array.array("i")
                fds.frombytes(payload[: len(payload) - len(payload) % fds.itemsize])
                connection.fds.extend(fds)
        if not data:
            self._hang_up(connection)
            return
        connection.data += data
        length = int.from_bytes(connection.data[:4], "big")
        if length > MAX_REQUEST:
            self._respond(connection, {"error": f"request of {length} bytes is too long"})
        elif len(connection.data) >= 4 + length and len(connection.data) >= 4:
            self._serve(connection, bytes(connection.data[4 : 4 + length]))

    def _serve(self, connection: Connection, body: bytes) -> None:
        try:
            request = json.loads(body)
            response = self._perform(connection, request)
        except (process.StartError, OSError) as error:
            response = {"error": str(error)}
        except (ValueError, KeyError, TypeError) as error:
            response = {"error": f"bad request: {error!r}"}
        if response is not None:
            self._respond(connection, response)

    def _perform(self, connection: Connection, request: dict[str, Any]) -> dict[str, Any] | None:
        operation = request["op"]
        if operation == "ping":
            return {"pid": os.getpid(), "tasks": sorted(self._tasks)}
        if operation == "start":
            return self._start(connection, request)
        task = self._tasks.get(request["key"])
        if task is None:
            return {"error": f"no task {request['key']}", "missing": True}
        if operation == "wait":
            if task.exit is not None:
                return {"exit": task.exit}
            connection.waits_for = task
            return None
        if operation == "exec" and task.status is None:
            connection.session = exec_in(task, request, connection.fds)
            for fd in connection.fds:
                os.close(fd)
            connection.fds = []
            return None
        return self._on_task(operation, task, request)

    def _on_task(self, operation: str, task: Task, request: dict[str, Any]) -> dict[str, Any]:
        if operation == "pids":
            return {"pids": task.members()}
        if operation == "forget":
            if task.exit is None:
                return {"error": f"task {task.key} is still running"}
            task.forget()
            del self._tasks[task.key]
            return {}
        if task.status is not None:
            return {"ended": True}
        if operation == "signal":
            process.deliver(task.identity.pid, request["signal"])
        elif operation == "signal_group":
            # Sent by earlier agent versions, which may return after a downgrade.
            os.killpg(task.identity.pid, request["signal"])
        elif operation == "kill":
            task.kill()
        else:
            return {"error": f"unknown operation {operation!r}"}
        return {}

    def _start(self, connection: Connection, request: dict[str, Any]) -> dict[str, Any] | None:
        key = str(request["key"])
        if os.path.basename(key) != key or key.startswith("."):
            raise ValueError(f"key {key!r}")
        present = self._tasks.get(key)
        if present is not None and present.exit is None:
            return {"error": f"task {key} is already running"}
        task = Task(key, request)
        task.start()
        self._tasks[key] = task
        for stream in task.streams:
            self._watch(stream.fd, lambda stream=stream: self._pump(stream))  # type: ignore[misc]
        if task.launcher is not None:
            connection.starts = task
            return None
        return {"pid": task.identity.pid, "start_ticks": task.identity.start_ticks}

    def _respond(self, connection: Connection, response: dict[str, Any]) -> None:
        body = json.dumps(response).encode()
        connection.sock.setblocking(True)
        connection.sock.settimeout(1.0)
        try:
            connection.sock.sendall(len(body).to_bytes(4, "big") + body)
        except OSError:
            connection.answered = False
        connection.answered = True
        self._hang_up(connection)

    def _hang_up(self, connection: Connection) -> None:
        self._unwatch(connection.sock.fileno())
        self._connections.pop(connection.sock.fileno(), None)
        if connection.session is not None and not connection.answered:
            # The requester disconnected, so the program is no longer needed.
            process.kill_family(connection.session, "", [])
        connection.close()

    # -- processes -----------------------------------------------------------------------------

    def _on_wakeup(self) -> None:
        os.read(self._wake, 4096)
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            self._reaped(pid, status)

    def _reaped(self, pid: int, status: int) -> None:
        for task in self._tasks.values():
            if task.launcher is not None and task.launcher.pid == pid:
                self._launched(task, status)
                return
            if task.identity.pid == pid and task.status is None:
                task.interrupted = _now() < self._shutdown_until
                task.ended(status)
                return
        for connection in list(self._connections.values()):
            if connection.session is not None and connection.session.pid == pid:
                killed = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
                code = 128 + killed if killed else os.WEXITSTATUS(status)
                self._respond(connection, {"exit_code": code, "signal": killed})
                return
        if any(task.launcher is not None for task in self._tasks.values()):
            self._unclaimed[pid] = status

    def _launched(self, task: Task, status: int) -> None:
        """A runtime has exited: notify whoever is waiting for the container, which may also have exited."""
        try:
            failure = task.launched(status)
        except OSError as error:
            _report(f"record of {task.key}: {error}")
            failure = ""
        response: dict[str, Any] = {
            "pid": task.identity.pid,
            "start_ticks": task.identity.start_ticks,
        }
        if failure:
            response = {"error": failure, "missing": True}
            for stream in task.streams:
                self._unwatch(stream.fd)
            task.abandon()
            del self._tasks[task.key]
        for connection in list(self._connections.values()):
            if connection.starts is task or (failure and connection.waits_for is task):
                self._respond(connection, response)
        exit_status = self._unclaimed.pop(task.identity.pid, None)
        if exit_status is not None and not failure:
            task.ended(exit_status)
        if all(other.launcher is None for other in self._tasks.values()):
            self._unclaimed.clear()

    def _pump(self, stream: Stream) -> None:
        if not stream.pump():
            self._unwatch(stream.fd)

    def _finish_drained(self) -> None:
        for task in self._tasks.values():
            if task.status is None or task.exit is not None:
                continue
            at_end = not any(stream.fd in self._ready for stream in task.streams)
            if at_end or _now() > task.drain_until:
                for stream in task.streams:
                    self._unwatch(stream.fd)
                try:
                    task.finish()
                except OSError as error:
                    # The record could not be written, but waiters still get the result from memory.
                    _report(f"record of {task.key}: {error}")
                for connection in list(self._connections.values()):
                    if connection.waits_for is task:
                        self._respond(connection, {"exit": task.exit})

    # -- the loop ------------------------------------------------------------------------------

    def _leave(self, *_: object) -> None:
        self._leaving = True
        self._shutdown_until = _now() + SHUTDOWN_S

    def _is_idle(self) -> bool:
        return not self._connections and all(t.exit is not None for t in self._tasks.values())

    def _timeout_ms(self) -> int | None:
        if any(t.status is not None and t.exit is None for t in self._tasks.values()):
            return 50
        waiting = [s.log for t in self._tasks.values() for s in t.streams if s.log.has_pending]
        for log in waiting:
            log.write(b"")
        if waiting:
            return int(RETRY_S * 1000)
        return int(IDLE_S * 1000 / 4) if self._is_idle() else None

    def _watch(self, fd: int, action: Callable[[], None]) -> None:
        self._ready[fd] = action
        self._poll.register(fd, select.POLLIN)

    def _unwatch(self, fd: int) -> None:
        if self._ready.pop(fd, None) is not None:
            self._poll.unregister(fd)


def _report(message: str) -> None:
    """Write to supervisor.log, unless its disk is full, which must not end the supervisor."""
    try:
        os.write(2, f"{message}\n".encode())
    except OSError:
        return


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - its own process, no Clock


def _listen() -> socket.socket:
    """Bind the socket, accessible only to this user. The lock is held, so any existing socket is stale."""
    process.unlink_if_there(SOCKET)
    os.umask(0o177)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.bind(SOCKET)
    os.umask(0o077)
    listener.listen(64)
    listener.setblocking(False)
    return listener


def _detach() -> None:
    """Leave the agent's session, process tree and descriptors."""
    if os.fork():
        os._exit(0)
    os.setsid()
    if os.fork():
        os._exit(0)
    null = os.open(os.devnull, os.O_RDWR)
    errors = os.open("supervisor.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    for target, fd in ((0, null), (1, null), (2, errors)):
        os.dup2(fd, target)


def main(directory: str, *cgroups: str) -> int:
    """Run the supervisor. The calling process exits with status 0 once it is listening, or 3 if another one is.

    directory: holds the socket, the lock and one record per task. cgroups: one per hierarchy, which the supervisor
    joins to leave the agent's service.
    """
    os.makedirs(directory, mode=0o700, exist_ok=True)
    os.chdir(directory)
    lock = os.open(LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return ALREADY_RUNS
    listener = _listen()
    _detach()
    for cgroup in cgroups:
        try:
            process.make_cgroups([cgroup])
            with open(f"{cgroup}/cgroup.procs", "w", encoding="ascii") as file:
                file.write("0")
        except OSError as error:
            _report(f"cannot leave the agent's cgroup: {error}")
    process.adopt_orphans()
    Supervisor(listener).run()
    process.unlink_if_there(SOCKET)
    return 0
