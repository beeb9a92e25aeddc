"""The agent's supervisor client: starts a supervisor if needed, sends requests, and reads a dead supervisor's files.

Each request has its own connection, so canceling a request just closes a socket.
"""

import asyncio
import json
import os
import socket
from collections.abc import Sequence
from typing import Any

from nomadpy.agent.dependencies.hung_processes import kill_processes_in
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.supervisor import main as supervisor_main
from nomadpy.agent.drivers.supervisor import process, tasks
from nomadpy.agent.drivers.supervisor.fork_client import ForkServer
from nomadpy.runtime.descriptors import open_fd

CONNECT_ATTEMPTS = 500


class SupervisorGoneError(DriverError):
    """No supervisor is listening, or it died before responding."""

    code = "supervisor-gone"


class SupervisorClient:
    """A client for one allocation's supervisor, whose files are in `directory`.

    cgroups: the cgroups that a new supervisor joins. fork_server: starts the supervisor.
    """

    def __init__(
        self, directory: str, fork_server: ForkServer, *, cgroups: Sequence[str] = ()
    ) -> None:
        self._directory = directory
        self._fork_server = fork_server
        self._cgroups = cgroups
        self._spawning = asyncio.Lock()

    async def request(
        self, operation: str, fds: Sequence[int] = (), **fields: Any
    ) -> dict[str, Any]:
        """Send one request and return its response, which may be an error.

        Raises SupervisorGoneError, in which case the outcome is unknown.
        """
        body = json.dumps({"op": operation, **fields}).encode()
        loop = asyncio.get_running_loop()
        sock = await self._connect()
        try:
            header = len(body).to_bytes(4, "big")
            if fds:
                socket.send_fds(sock, [header], list(fds))
                await loop.sock_sendall(sock, body)
            else:
                await loop.sock_sendall(sock, header + body)
            size = int.from_bytes(await _receive(sock, 4), "big")
            response: dict[str, Any] = json.loads(await _receive(sock, size))
            return response
        except OSError as error:
            raise SupervisorGoneError(f"supervisor in {self._directory}: {error}") from error
        finally:
            sock.close()

    async def ensure(self) -> None:
        """Make sure that a supervisor is listening. Raises DriverError with its output if it fails to start."""
        async with self._spawning:
            try:
                await self.request("ping")
            except SupervisorGoneError:
                await self._fork_server.start(self._directory, self._cgroups)

    async def is_hung(self, timeout_s: float) -> bool:
        """Whether a supervisor is listening, but does not respond in time."""
        try:
            async with asyncio.timeout(timeout_s):
                await self.request("ping")
        except TimeoutError:
            return True
        except SupervisorGoneError as error:
            # Earlier pings fill its backlog.
            return isinstance(error.__cause__, BlockingIOError)
        return False

    async def kill(self) -> None:
        """Kill a supervisor that does not respond. Its tasks become orphans."""
        await asyncio.to_thread(kill_processes_in, self._directory, "fork_server.py")

    def record(self, key: str) -> dict[str, Any] | None:
        """Return the record of task `key`, or None. Raises DriverError if it cannot be read right now."""
        path = self._path(tasks.record_name(key))
        try:
            with open(path, encoding="utf-8") as file:
                record: dict[str, Any] = json.load(file)
                return record
        except FileNotFoundError, NotADirectoryError, ValueError:
            return None
        except OSError as error:
            raise DriverError(
                f"cannot read the task record {path}: {error.strerror}", recoverable=True
            ) from error

    def records(self) -> list[tuple[str, bool]]:
        """List all recorded tasks as (key, whether the record shows it still running)."""
        try:
            names = sorted(os.listdir(self._directory))
        except FileNotFoundError:
            return []
        records = []
        for name in names:
            key = tasks.key_of(name)
            record = None if key is None else self.record(key)
            if key is not None and record is not None:
                records.append((key, record.get("exit") is None))
        return records

    def forget(self, key: str) -> None:
        """Remove the record and any leftovers of a task whose supervisor has exited. Blocks briefly."""
        record = self.record(key)
        if record is not None:
            _remove_leftovers(record)
        try:
            os.unlink(self._path(tasks.record_name(key)))
        except FileNotFoundError:
            return

    def kill_orphans(self, record: dict[str, Any]) -> int:
        """Kill the remaining processes of a dead supervisor's task and return their count. Blocks for a few milliseconds."""
        if record["boot_id"] != process.boot_id():
            return 0
        leader = process.Identity(record["pid"], record["start_ticks"])
        # A container runtime that is still starting the task is outside its cgroups.
        hit = process.kill_family(leader, record["mark"], record["cgroups"], strayed=leader.lives())
        _remove_leftovers(record)
        return hit

    async def _connect(self) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        sock.setblocking(False)
        try:
            with open_fd(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as dir_fd:
                # A socket path is limited to 107 bytes, and an allocation's path may be longer.
                path = f"/proc/self/fd/{dir_fd}/{supervisor_main.SOCKET}"
                for _ in range(CONNECT_ATTEMPTS):
                    if _try_connect(sock, path):
                        return sock
                    await asyncio.sleep(0.01)
                raise BlockingIOError("connection backlog is full")
        except BaseException as error:
            sock.close()
            if isinstance(error, OSError):
                raise SupervisorGoneError(f"supervisor in {self._directory}: {error}") from error
            raise

    def _path(self, name: str) -> str:
        return os.path.join(self._directory, name)


def _remove_leftovers(record: dict[str, Any]) -> None:
    process.remove_cgroups(record["cgroups"])
    # Records from earlier versions have no container fields.
    if record.get("bundle"):
        process.remove_tree(record["bundle"])


def _try_connect(sock: socket.socket, path: str) -> bool:
    """Return False if the listener's backlog is full."""
    try:
        sock.connect(path)
    except BlockingIOError:
        return False
    return True


async def _receive(sock: socket.socket, count: int) -> bytes:
    data = bytearray()
    while len(data) < count:
        part = await asyncio.get_running_loop().sock_recv(sock, count - len(data))
        if not part:
            raise ConnectionResetError("connection closed")
        data += part
    return bytes(data)
