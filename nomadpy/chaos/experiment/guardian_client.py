"""The CLI's side of the guardian: request faults, track their status, and undo them if the guardian is killed."""

import asyncio
import contextlib
import signal
import sys
from collections.abc import Callable
from types import TracebackType

import msgspec

from nomadpy.chaos.experiment.guardian import (
    MAX_LINE,
    READY,
    UNDO_S,
    Begin,
    Fault,
    FaultEvent,
    end_command,
    end_group,
    undo,
)
from nomadpy.runtime.clock import Clock

READY_S = 60.0
"""The timeout for the guardian to start, and to exit after undoing all faults."""
LONGEST_UNDO_S = 300.0 + 2 * UNDO_S
"""A node that cannot reach a server ends its fault only when the timer expires."""


class GuardianClient:
    """A guardian process. Exiting the context undoes all active faults and waits for the process."""

    def __init__(
        self, clock: Clock, on_event: Callable[[FaultEvent], None], lost: Callable[[], None]
    ) -> None:
        """on_event: receives status changes. lost: called if the guardian is killed, after which no fault can start."""
        self._clock = clock
        self._on_event = on_event
        self._lost = lost
        self._is_stopping = False
        self._open: dict[str, tuple[Fault, int]] = {}
        self._process: asyncio.subprocess.Process | None = None
        self._reader_task: asyncio.Task[None] | None = None
        self._tasks = asyncio.TaskGroup()

    async def __aenter__(self) -> GuardianClient:
        self._process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-P",
            "-m",
            "nomadpy.chaos.experiment.guardian",
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
            limit=MAX_LINE,
        )
        assert self._process.stdout is not None
        async with asyncio.timeout(READY_S):
            if await self._process.stdout.readline() != READY:
                raise RuntimeError("the fault cleanup process did not start")
        await self._tasks.__aenter__()
        self._reader_task = self._tasks.create_task(self._read_events(self._process), name="keeper")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.undo_all()
        await self._tasks.__aexit__(None, None, None)

    def begin(self, fault: Fault, for_s: float, *, until_exit: bool = False) -> None:
        """Request a fault."""
        assert self._process is not None
        assert self._process.stdin is not None
        self._open[fault.name] = (fault, 0)
        self._process.stdin.write(msgspec.json.encode(Begin(fault, for_s, until_exit)) + b"\n")

    async def undo_all(self) -> None:
        """Undo every active fault and wait for completion. No fault can start afterward."""
        assert self._process is not None
        assert self._process.stdin is not None
        assert self._reader_task is not None
        self._is_stopping = True
        self._process.stdin.close()
        await asyncio.wait((self._reader_task,), timeout=LONGEST_UNDO_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(READY_S):
                await self._process.wait()

    async def _read_events(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        while line := await process.stdout.readline():
            event = msgspec.json.decode(line, type=FaultEvent)
            if event.event == "began" and event.name in self._open:
                self._open[event.name] = (self._open[event.name][0], event.group)
            elif event.event in ("ended", "stuck"):
                self._open.pop(event.name, None)
            self._on_event(event)
        if not self._is_stopping:
            self._lost()
        # No faults are active now, unless the guardian was killed.
        for name, (fault, group) in list(self._open.items()):
            if group and fault.own_timer:
                end_group(group, signal.SIGTERM)
            elif group:
                end_command(group)
            reason = await undo(fault)
            del self._open[name]
            self._on_event(
                FaultEvent(
                    name=name,
                    event="stuck" if reason else "ended",
                    at=self._clock.monotonic(),
                    text=reason,
                )
            )
