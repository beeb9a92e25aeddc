"""The agent's side of its connection to a worker process; see worker.py."""

import asyncio
import contextlib
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import msgspec

import nomadpy
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.worker import Report
from nomadpy.runtime import programs

_EXIT_GRACE_S = 2.0
_MAX_LINE_BYTES = 16 << 20


class Worker:
    """A running worker. Methods raise CopyError."""

    def __init__(self, process: Process) -> None:
        self._process = process

    def send(self, message: object) -> None:
        """Send a message. The next read shows whether the worker has exited."""
        assert self._process.stdin is not None
        if not self._process.stdin.is_closing():
            self._process.stdin.write(msgspec.json.encode(message) + b"\n")

    async def read(self) -> Report:
        """Return the worker's next message."""
        assert self._process.stdout is not None
        if not (line := await self._process.stdout.readline()).endswith(b"\n"):
            status = await self._process.wait()
            raise CopyError(f"the copy process exited with status {status}; see the node's log")
        report = msgspec.json.decode(line, type=Report)
        if report.kind == "error":
            raise CopyError(*report.value)
        return report

    async def result[T](
        self, kind: type[T], pause: Callable[[Worker], Awaitable[None]] | None = None
    ) -> T:
        """Return the next result, and let `pause` handle the requests to pause until then."""
        while (report := await self.read()).kind == "pause":
            assert pause is not None
            await pause(self)
        return msgspec.convert(report.value, kind)


@contextlib.asynccontextmanager
async def start_worker(
    module: str, request: object, fds: Sequence[int] = ()
) -> AsyncIterator[Worker]:
    """Run a module until the block ends. Raises OSError."""
    home = str(Path(nomadpy.__file__).parent.parent)
    process = await programs.start_async(
        *(sys.executable, "-P", "-m", module),
        stdin=PIPE,
        stdout=PIPE,
        limit=_MAX_LINE_BYTES,
        cwd="/",
        env={"PATH": os.environ.get("PATH", os.defpath), "PYTHONPATH": home},
        pass_fds=fds,
        start_new_session=True,
    )
    assert process.stdin is not None
    try:
        worker = Worker(process)
        worker.send(request)
        yield worker
    finally:
        process.stdin.close()
        for number in (signal.SIGTERM, signal.SIGKILL):
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError, TimeoutError):
                    os.killpg(process.pid, number)
                    async with asyncio.timeout(_EXIT_GRACE_S):
                        await process.wait()
