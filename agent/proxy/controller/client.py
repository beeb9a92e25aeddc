"""The agent's client for the proxy process: finds, starts and queries it, and replaces it if its code is outdated."""

import asyncio
import os
import socket
import subprocess
import sys

import msgspec

from nomadpy.agent.dependencies.hung_processes import kill_processes_in
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.proxy import control
from nomadpy.agent.proxy.messages import SOCKET, Request, Status, code_version
from nomadpy.runtime import logs
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.programs import replaced_files

log = logs.get(__name__)

ANSWER_S = 10.0
START_S = 20.0
_LOAD_S = 120.0
"""How long the process may take to import its code. On an overloaded host, a retry would take just as long."""
LOG = "proxy.log"
"""The tail of a crashed process's output."""
_SCRIPT = os.path.join(os.path.dirname(os.path.abspath(control.__file__)), "process.py")


class ProxyError(DefiniteError):
    """The proxy process is not running or not responding."""

    code = "proxy-process"


class ProxyClient:
    """Talks to the process that serves `directory`."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._version = code_version()
        self._moved = 0
        self._should_run = False
        self.exits = 0
        """How often the process was found to have exited while it had a table to serve."""

    async def request(self, request: Request) -> Status:
        """Send a request. Raises ProxyError if the process does not respond."""
        try:
            async with asyncio.timeout(ANSWER_S + request.wait_s):
                with self._connect() as sock:
                    await control.send(sock, msgspec.json.encode(request))
                    status = msgspec.json.decode(await control.receive(sock), type=Status)
        except (OSError, msgspec.MsgspecError) as error:
            raise ProxyError(f"the service proxy is not responding: {error}") from error
        if request.table is not None:
            # Without either, it exits on its own.
            self._should_run = bool(request.table.services or request.table.dns)
        return status

    async def kill(self) -> None:
        """Kill the process, which cannot hand over its listeners while it hangs."""
        await asyncio.to_thread(kill_processes_in, self._directory, os.path.basename(_SCRIPT))

    async def ensure(self) -> Status:
        """Ensure that a process with the current code is running. Raises ProxyError if it fails to start."""
        status = await self._ensure()
        # Restarting the agent also applies updates of Python and its libraries to the proxy.
        updated = [] if self._moved else await asyncio.to_thread(replaced_files, status.pid)
        if updated:
            try:
                status = await self._replace(status)
            except ProxyError as error:
                log.warning("the service proxy still runs outdated libraries", error=error.message)
        if status.pid != self._moved:
            # Like tasks, the proxy outlives the agent's systemd service.
            await asyncio.to_thread(
                cgroups.leave_service, cgroups.detect(), cgroups.DEFAULT_PARENT, [status.pid]
            )
            self._moved = status.pid
        return status

    async def _ensure(self) -> Status:
        try:
            status = await self.request(Request(op="status"))
        except ProxyError as error:
            status = None
            if self._should_run and not isinstance(error.__cause__, TimeoutError):
                self._should_run = False
                self.exits += 1
                log.warning("the service proxy exited unexpectedly", output=self._log_tail())
        if status is not None and status.version == self._version:
            return status
        return await self._replace(status)

    async def _replace(self, old: Status | None) -> Status:
        """Start a process, which takes over the old one's listeners."""
        old_pid = old.pid if old else 0
        await asyncio.to_thread(self._start)
        try:
            async with asyncio.timeout(START_S):
                while True:
                    await asyncio.sleep(0.02)
                    try:
                        started = await self.request(Request(op="status"))
                    except ProxyError:
                        continue
                    if started.version == self._version and started.pid != old_pid:
                        break
        except TimeoutError as error:
            raise ProxyError(f"the service proxy failed to start: {self._log_tail()}") from error
        log.info("service proxy started", pid=started.pid, replaces=old_pid)
        return started

    def _start(self) -> None:
        os.makedirs(self._directory, mode=0o700, exist_ok=True)
        try:
            with open(os.path.join(self._directory, LOG), "wb") as output:
                subprocess.run(
                    [sys.executable, "-I", _SCRIPT, self._directory],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    env={"PATH": os.defpath},
                    cwd="/",
                    start_new_session=True,
                    timeout=_LOAD_S,
                    check=True,
                )
        except (OSError, subprocess.SubprocessError) as error:
            raise ProxyError(f"the service proxy failed to start: {error}") from error

    def _log_tail(self) -> str:
        try:
            with open(os.path.join(self._directory, LOG), encoding="utf-8") as file:
                return file.read()[-500:].strip() or "no output"
        except OSError as error:
            return str(error)

    def _connect(self) -> socket.socket:
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            with open_fd(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as dir_fd:
                # A socket path is limited to 107 bytes, and the data directory's path may be longer.
                sock.connect(f"/proc/self/fd/{dir_fd}/{SOCKET}")
        except BaseException:
            sock.close()
            raise
        return sock
