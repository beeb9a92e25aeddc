"""Query the HAProxy workers that a reload has replaced, as well as the current one.

The statistics socket passes to the new worker, but a connection from before the reload stays with the old one and keeps it from
exiting. So its last requests can be counted. HAProxy closes such a connection once it has been idle for 10 seconds.
"""

import asyncio
import contextlib
import socket

from nomadpy.agent.ingress.in_progress import WorkerOutput
from nomadpy.agent.ingress.runtime_api import (
    ANSWER_S,
    HaproxyError,
    RuntimeApi,
    haproxy_errors,
    parse_info,
)

_PROMPT = b"\n> "


class _Session:
    """An interactive connection to one worker."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._lock = asyncio.Lock()

    async def run(self, *lines: str) -> list[str]:
        """Return each command's output. Raises HaproxyError, and closes the connection if it is interrupted."""
        async with self._lock:
            try:
                with haproxy_errors():
                    async with asyncio.timeout(ANSWER_S):
                        return [await self._exchange(line) for line in lines]
            except BaseException:
                self.sock.close()
                raise

    async def close(self) -> None:
        """Close the connection once no command is running."""
        async with self._lock:
            self.sock.close()

    async def _exchange(self, line: str) -> str:
        loop = asyncio.get_running_loop()
        response = bytearray()
        await loop.sock_sendall(self.sock, f"{line}\n".encode())
        while not response.endswith(_PROMPT):
            data = await loop.sock_recv(self.sock, 1 << 16)
            if not data:
                raise ConnectionResetError("its response was cut short")
            response += data
        return response.removesuffix(_PROMPT).decode(errors="replace")


class Workers:
    """The workers of one HAProxy. Those that were replaced before this agent started are out of reach."""

    def __init__(self, api: RuntimeApi) -> None:
        self._api = api
        self._kept: dict[int, _Session] = {}

    async def keep_current(self) -> None:
        """Stay connected to the current worker, which is about to be replaced or stopped."""
        # Forget the connections that HAProxy has closed.
        for pid, kept in list(self._kept.items()):
            if _is_closed(kept.sock):
                await self.release(pid)
        # A worker that does not respond must still be replaced.
        with contextlib.suppress(HaproxyError):
            session = await self._connect()
            (info,) = await session.run("show info")
            pid = _pid(parse_info(info))
            await self.release(pid)
            self._kept[pid] = session

    async def release(self, pid: int) -> None:
        """Let a replaced worker exit."""
        if session := self._kept.pop(pid, None):
            await session.close()

    async def run(self, *lines: str) -> list[WorkerOutput]:
        """Run commands on the current worker, and then on the replaced ones. Raises HaproxyError if the current one fails."""
        session = await self._connect()
        with contextlib.closing(session.sock):
            current = _output(await session.run("show info", *lines), is_current=True)
        return [current, *await self.run_on_replaced(*lines, current_pid=current.pid)]

    async def run_on_replaced(self, *lines: str, current_pid: int = 0) -> list[WorkerOutput]:
        """Run commands on the workers that no longer accept connections."""
        workers = []
        for pid, kept in list(self._kept.items()):
            if pid == current_pid:
                continue
            try:
                workers.append(_output(await kept.run("show info", *lines), is_current=False))
            except HaproxyError:
                # It has exited.
                await self.release(pid)
        return workers

    async def _connect(self) -> _Session:
        session = _Session(await self._api.connect())
        await session.run("prompt")
        return session


def _output(outputs: list[str], *, is_current: bool) -> WorkerOutput:
    info = parse_info(outputs[0])
    is_finished = not is_current and info.get("Stopping") == "1" and info.get("CurrConns") == "0"
    return WorkerOutput(_pid(info), is_current, is_finished, outputs[1:])


def _pid(info: dict[str, str]) -> int:
    if not info.get("Pid", "").isdecimal():
        raise HaproxyError("HAProxy did not report its process ID")
    return int(info["Pid"])


def _is_closed(sock: socket.socket) -> bool:
    try:
        return not sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except OSError:
        return True
