"""A pool of worker processes that start on demand and exit when idle. The worker side is in serving.py."""

import asyncio
import contextlib
import os
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from pathlib import Path

import msgspec

from nomadpy.runtime import logs

log = logs.get(__name__)

START_S = 20.0
_HOME = str(Path(__file__).parents[2])


class WorkerStartError(Exception):
    """A worker could not be started. The request is not the cause."""


class WorkerEndedError(Exception):
    """A fresh worker exited while handling the request."""


class WorkerPool[R]:
    """Up to `processes` workers that run the same module."""

    def __init__(
        self,
        module: str,
        reply: type[R],
        *,
        processes: int,
        max_s: float,
        idle_s: float,
        max_bytes: int = 1 << 20,
    ) -> None:
        """max_s: the request timeout. idle_s: a worker's idle timeout. max_bytes: the size limit of a reply."""
        self._module = module
        self._reply = reply
        self._max_s = max_s
        self._idle_s = idle_s
        self._max_bytes = max_bytes
        self._idle: list[WorkerProcess] = []
        self._slots = asyncio.Semaphore(processes)

    async def request(self, request: object) -> R:
        """Return the reply. Raises TimeoutError, WorkerEndedError, WorkerStartError."""
        async with self._slots:
            if self._idle:
                # It may have exited while idle.
                with contextlib.suppress(WorkerEndedError):
                    return await self._send_request(self._idle.pop(), request)
            return await self._send_request(await start_worker(self._module), request)

    async def close(self) -> None:
        """Stop the idle workers."""
        while self._idle:
            await self._idle.pop().end()

    async def _send_request(self, worker: WorkerProcess, request: object) -> R:
        worker.stay()
        try:
            async with asyncio.timeout(self._max_s):
                response = await worker.request(request, self._max_bytes)
        except TimeoutError:
            await worker.end()
            raise
        except (OSError, EOFError) as cause:
            await worker.end()
            raise WorkerEndedError from cause
        except BaseException:
            # A late response would be mistaken for the next request's.
            worker.kill()
            raise
        self._idle.append(worker)
        worker.leave_after(self._idle_s, self._idle)
        return msgspec.msgpack.decode(response, type=self._reply)


class WorkerProcess:
    """A running worker. Its methods raise OSError or EOFError if it has exited."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._leaving: asyncio.TimerHandle | None = None

    async def until_ready(self) -> None:
        """Wait for the worker's first message. Raises EOFError if it has exited."""
        assert self._process.stdout is not None
        await self._process.stdout.readexactly(4)

    async def request(self, request: object, max_bytes: int) -> bytes:
        """Send a request, and return the response."""
        await self.send(request)
        return await self.receive(await self.receive_size(max_bytes))

    async def send(self, request: object) -> None:
        """Send a request."""
        assert self._process.stdin is not None
        data = msgspec.msgpack.encode(request)
        self._process.stdin.write(len(data).to_bytes(4, "big") + data)
        await self._process.stdin.drain()

    async def receive_size(self, max_bytes: int) -> int:
        """Wait for the next response, and return its size."""
        size = int.from_bytes(await self.receive(4), "big")
        if size > max_bytes:
            raise EOFError("the response is too large")
        return size

    async def receive(self, size: int) -> bytes:
        """Read a response of a known size."""
        assert self._process.stdout is not None
        return await self._process.stdout.readexactly(size)

    def stay(self) -> None:
        """Cancel the idle timeout."""
        if self._leaving is not None:
            self._leaving.cancel()
            self._leaving = None

    def leave_after(self, idle_s: float, idle: list[WorkerProcess]) -> None:
        """Start the idle timeout."""

        def leave() -> None:
            idle.remove(self)
            self.kill()

        self._leaving = asyncio.get_running_loop().call_later(idle_s, leave)

    def kill(self) -> None:
        """Kill the process immediately."""
        self.stay()
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()

    async def end(self) -> None:
        """Stop the process and wait for it to exit."""
        self.kill()
        await self._process.wait()


async def start_worker(module: str, *arguments: str) -> WorkerProcess:
    """Start a worker and wait until it is ready. Raises WorkerStartError."""
    try:
        return await _start(module, arguments)
    except (OSError, EOFError, TimeoutError) as cause:
        raise WorkerStartError(repr(cause)) from cause


async def _start(module: str, arguments: tuple[str, ...]) -> WorkerProcess:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        module,
        *arguments,
        stdin=PIPE,
        stdout=PIPE,
        stderr=DEVNULL,
        cwd="/",
        # An arena for each thread would use up the limit on its address space.
        env={
            "PATH": os.defpath,
            "PYTHONPATH": _HOME,
            "PYTHONSAFEPATH": "1",
            "TZ": "UTC",
            "MALLOC_ARENA_MAX": "1",
        },
        start_new_session=True,
    )
    worker = WorkerProcess(process)
    try:
        async with asyncio.timeout(START_S):
            await worker.until_ready()
    except BaseException:
        worker.kill()
        raise
    log.debug("worker process started", module=module, pid=process.pid)
    return worker
