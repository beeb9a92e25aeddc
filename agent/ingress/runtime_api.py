"""Query and change a running HAProxy through its statistics socket."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from nomadpy.agent.ingress.backends import BUILTIN, Servers
from nomadpy.agent.ingress.configuration import STATS_SOCKET
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import DefiniteError

ANSWER_S = 10.0
MAX_RETIRED = 500
"""HAProxy is reloaded once its disabled servers exceed both this number and the number of active servers."""
_FORCED_MAINTENANCE = 0x01


class HaproxyError(DefiniteError):
    """HAProxy failed to start, rejected a change or is not responding."""

    code = "haproxy"


class NotRunningError(HaproxyError):
    """Nothing listens on the statistics socket."""

    code = "haproxy-not-running"


class Worker(NamedTuple):
    """The current worker process, and the mark of its configuration."""

    pid: int
    mark: str


class ServerState(NamedTuple):
    """A server as HAProxy has it."""

    enabled: bool
    weight: int


States = dict[tuple[str, str], ServerState]


class RuntimeApi:
    """The runtime API of the HAProxy in `directory`. Every method raises HaproxyError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.connections = self.peak_connections = 0
        """The open connections at the last call of `worker`, and the most that it has seen."""

    async def command(self, line: str) -> str:
        """Run a command, such as `show stat`, and return its output."""
        with await self.connect() as sock, haproxy_errors():
            async with asyncio.timeout(ANSWER_S):
                return await _exchange(sock, line)

    async def connect(self) -> socket.socket:
        """Return a nonblocking connection to the current worker."""
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
        with haproxy_errors(), contextlib.ExitStack() as on_error:
            sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            on_error.enter_context(sock)
            # A socket path is limited to 107 bytes, and the data directory's path may be longer.
            with open_fd(self._directory, flags) as dir_fd:
                path = f"/proc/self/fd/{dir_fd}/{STATS_SOCKET}"
                async with asyncio.timeout(ANSWER_S):
                    await asyncio.get_running_loop().sock_connect(sock, path)
            on_error.pop_all()
        return sock

    async def worker(self) -> Worker | None:
        """Return the current worker, or None if HAProxy is not running."""
        try:
            info = parse_info(await self.command("show info"))
        except NotRunningError:
            return None
        if "Pid" not in info:
            raise HaproxyError("HAProxy closed its statistics socket without a response")
        self.connections = int(info.get("CurrConns", 0))
        self.peak_connections = max(self.peak_connections, self.connections)
        return Worker(int(info["Pid"]), info.get("description", ""))

    async def set_servers(self, wanted: Servers) -> bool:
        """Add, reweight and disable servers. Returns whether a reload should drop the disabled ones.

        `del server` is unsafe: HAProxy 2.6 frees a server that a request is still retrying, and can then crash.
        See https://github.com/haproxy/haproxy/issues/2298.
        """
        states = await self._states()
        if lines := list(changes(states, wanted)):
            for line in lines:
                await self.command(line)
            states = await self._states()
        if remaining := next(changes(states, wanted), None):
            raise HaproxyError(f"HAProxy did not apply the command: {remaining}")
        return len(states.keys() - wanted.keys()) > max(MAX_RETIRED, len(wanted))

    async def _states(self) -> States:
        rows = (
            line.split(maxsplit=8)
            for line in (await self.command("show servers state")).splitlines()
        )
        return {
            (row[1], row[3]): ServerState(not int(row[6]) & _FORCED_MAINTENANCE, int(row[7]))
            for row in rows
            if len(row) > 7 and row[1].startswith(("route:", "auth:")) and row[3] != BUILTIN
        }


def changes(states: States, wanted: Servers) -> Iterator[str]:
    """Yield the commands that lead to `wanted`. New servers come first, so that a backend is never empty in between."""
    for key, server in wanted.items():
        name, state = "/".join(key), states.get(key)
        if state is None:
            yield f"add server {name} {server.options} weight {server.weight}"
        elif state.weight != server.weight:
            yield f"set weight {name} {server.weight}"
        if state is None or not state.enabled:
            # This computes the new server's cookie, and does nothing in a backend without one.
            yield f"enable dynamic-cookie backend {key[0]}; enable health {name}; enable server {name}"
    for key, state in states.items():
        if key not in wanted and state.enabled:
            yield f"disable server {'/'.join(key)}"


def parse_info(text: str) -> dict[str, str]:
    """Return the fields in the output of `show info`."""
    return dict(line.split(": ", 1) for line in text.splitlines() if ": " in line)


@contextlib.contextmanager
def haproxy_errors() -> Iterator[None]:
    """Turn an error on the statistics socket into a HaproxyError."""
    try:
        yield
    except (FileNotFoundError, ConnectionRefusedError) as error:
        raise NotRunningError("HAProxy is not running") from error
    except OSError as error:
        raise HaproxyError(f"HAProxy is not responding: {str(error) or 'timeout'}") from error


async def _exchange(sock: socket.socket, line: str) -> str:
    loop, response = asyncio.get_running_loop(), bytearray()
    await loop.sock_sendall(sock, f"{line}\n".encode())
    while data := await loop.sock_recv(sock, 1 << 16):
        response += data
    if response and not response.endswith(b"\n"):
        raise ConnectionResetError("its response was cut short")
    return response.decode(errors="replace")
