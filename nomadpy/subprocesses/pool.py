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
        self._idle: list[_Worker] = []
        self._slots = asyncio.Semaphore(processes)

    async def request(self, request: object) -> R:
        """Return the reply. Raises TimeoutError, WorkerEndedError, WorkerStartError."""
        async with self._slots:
            if self._idle:
                # It may have exited while idle.
                with contextlib.suppress(WorkerEndedError):
                    return await self._send_request(self._idle.pop(), request)
            try:
                worker = await _start_worker(self._module)
            except (OSError, EOFError, TimeoutError) as cause:
                raise WorkerStartError(repr(cause)) from cause
            return await self._send_request(worker, request)

    async def close(self) -> None:
        """Stop the idle workers."""
        while self._idle:
            await self._idle.pop().end()

    async def _send_request(self, worker: _Worker, request: object) -> R:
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


class _Worker:
    def __init__(self, process: Process) -> None:
        self._process = process
        self._leaving: asyncio.TimerHandle | None = None

    async def until_ready(self) -> None:
        """Wait for the worker's first message. Raises EOFError if it has exited."""
        assert self._process.stdout is not None
        await self._process.stdout.readexactly(4)

    async def request(self, request: object, max_bytes: int) -> bytes:
        """Raises OSError or EOFError if the worker has exited."""
        pipe, responses = self._process.stdin, self._process.stdout
        assert pipe is not None
        assert responses is not None
        data = msgspec.msgpack.encode(request)
        pipe.write(len(data).to_bytes(4, "big") + data)
        await pipe.drain()
        size = int.from_bytes(await responses.readexactly(4), "big")
        if size > max_bytes:
            raise EOFError("the response is too large")
        return await responses.readexactly(size)

    def stay(self) -> None:
        """Cancel the idle timeout."""
        if self._leaving is not None:
            self._leaving.cancel()
            self._leaving = None

    def leave_after(self, idle_s: float, idle: list[_Worker]) -> None:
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


async def _start_worker(module: str) -> _Worker:
    """Start a worker and wait until it is ready. Raises OSError, EOFError, TimeoutError."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        module,
        stdin=PIPE,
        stdout=PIPE,
        stderr=DEVNULL,
        cwd="/",
        env={"PATH": os.defpath, "PYTHONPATH": _HOME, "PYTHONSAFEPATH": "1", "TZ": "UTC"},
        start_new_session=True,
    )
    worker = _Worker(process)
    try:
        async with asyncio.timeout(START_S):
            await worker.until_ready()
    except BaseException:
        worker.kill()
        raise
    log.debug("worker process started", module=module, pid=process.pid)
    return worker
