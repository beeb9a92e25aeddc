"""One worker process that handles many requests at a time, for work that mostly waits. The worker side is in serving.py."""

import asyncio
import contextlib
import itertools

import msgspec

from nomadpy.runtime.event_loop.task_owner import Tasks
from nomadpy.subprocesses.pool import WorkerEndedError, WorkerProcess, start_worker

_MAX_REPLY_BYTES = 1 << 20


class SharedWorker[R]:
    """Starts on demand, and exits when idle."""

    def __init__(
        self,
        module: str,
        *arguments: str,
        reply: type[R],
        requests: int,
        max_s: float,
        idle_s: float,
    ) -> None:
        """requests: how many it gets at a time. max_s: the request timeout. idle_s: its idle timeout."""
        self._command = (module, *arguments)
        self._decoder = msgspec.msgpack.Decoder(tuple[int, reply])  # type: ignore[valid-type]
        self._max_s = max_s
        self._idle_s = idle_s
        self._slots = asyncio.Semaphore(requests)
        self._starting = asyncio.Lock()
        self._numbers = itertools.count()
        self._waiting: dict[int, asyncio.Future[R]] = {}
        self._process: WorkerProcess | None = None
        self._tasks = Tasks()

    async def request(self, request: object) -> R:
        """Return the reply. Raises TimeoutError, WorkerEndedError, WorkerStartError."""
        async with self._slots:
            process = await self._running()
            number = next(self._numbers)
            reply: asyncio.Future[R] = asyncio.get_running_loop().create_future()
            self._waiting[number] = reply
            try:
                async with asyncio.timeout(self._max_s):
                    # If the process has exited, the reader fails the reply.
                    with contextlib.suppress(ConnectionError):
                        await process.send((number, request))
                    return await reply
            finally:
                del self._waiting[number]

    async def close(self) -> None:
        """Stop the process."""
        await self._tasks.close()

    async def _running(self) -> WorkerProcess:
        async with self._starting:
            if self._process is None:
                self._process = await start_worker(*self._command)
                self._tasks.start(self._read(self._process), name="shared worker")
            return self._process

    async def _read(self, process: WorkerProcess) -> None:
        """Pass on replies until the process has exited, or has been idle for too long."""
        try:
            with contextlib.suppress(OSError, EOFError):
                while True:
                    try:
                        async with asyncio.timeout(self._idle_s):
                            size = await process.receive_size(_MAX_REPLY_BYTES)
                    except TimeoutError:
                        if self._waiting:
                            continue
                        return
                    number, value = self._decoder.decode(await process.receive(size))
                    if (reply := self._waiting.get(number)) and not reply.done():
                        reply.set_result(value)
        finally:
            self._process = None
            for reply in self._waiting.values():
                if not reply.done():
                    reply.set_exception(WorkerEndedError())
            await process.end()
