"""The process that injects one fault and undoes it on its own timer.

It runs in its own session, so it outlives the agent and the caller. It reads its instructions from stdin, writes one status
line to the file descriptor named by its argument, and closes that descriptor once the fault is undone.
"""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Callable
from typing import IO

import msgspec

from nomadpy.faults.injector import agent_process, network, pressure
from nomadpy.faults.injector.instructions import (
    ANSWERED_S,
    BEGIN_S,
    BEGUN,
    Measure,
    Order,
    try_lock,
)
from nomadpy.faults.injector.reporter import Reporter
from nomadpy.models.faults import KINDS
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most

PREDECESSOR_S = 2.0
"""How long to wait for the previous fault of the same family to end, so that faults can run back to back."""
LOOK_EVERY_S = 0.1

Effect = Callable[[Order], contextlib.AbstractAsyncContextManager[Measure]]
EFFECTS: dict[str, Effect] = {
    "kill-agent": agent_process.ended,
    "restart-agent": agent_process.ended,
    "pause-agent": agent_process.paused,
    "packet-slow": network.impaired,
    "packet-loss": network.impaired,
    "partition": network.impaired,
    "disk-full": pressure.full_disk,
    "memory-pressure": pressure.taken_memory,
    "cpu-pressure": pressure.busy_cores,
    "clock-skew": agent_process.skewed,
}
END_THE_AGENT = ("kill-agent", "restart-agent", "disk-full")
"""A server exits when it cannot write its log."""


class FaultProcess:
    """Injects one fault."""

    def __init__(self, order: Order, answers: IO[bytes]) -> None:
        self._order = order
        self._kind = order.fault.fault
        self._family = KINDS[self._kind].family
        self._status_pipe = answers
        self._finished = asyncio.Event()

    async def run(self) -> None:
        """Begin the fault, wait until its time is up or it is stopped, and undo it."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, self._finished.set)
        try:
            reporter = Reporter(self._order.fault, self._order.contact, self._finished.set)
            lock = await self._lock()
        except (OSError, NomadError) as error:
            self._report_failure(error)
            return
        try:
            async with reporter.reporting():
                with self._status_pipe, lock:
                    await self._hold(reporter)
        finally:
            if self._kind in END_THE_AGENT:
                await agent_process.start_again(self._order)

    async def _hold(self, reporter: Reporter) -> None:
        loop = asyncio.get_running_loop()
        async with contextlib.AsyncExitStack() as undo:
            try:
                measure = await self._begin(undo)
            except OSError as error:
                self._report_failure(error)
                return
            reporter.ends_at = loop.time() + self._order.fault.duration / 1e9
            reporter.record(measure())
            while loop.time() < reporter.ends_at and self._should_continue():
                await wait_at_most(self._finished, LOOK_EVERY_S)
                reporter.record(measure())

    async def _begin(self, undo: contextlib.AsyncExitStack) -> Measure:
        left_s = self._order.begin_by - SystemClock().monotonic()
        if left_s <= 0:
            raise TimeoutError
        effect = EFFECTS[self._kind](self._order)
        if self._family == "process":
            self._write_status(BEGUN)
            await asyncio.sleep(ANSWERED_S)
            measure = await undo.enter_async_context(effect)
        else:
            async with asyncio.timeout(left_s):
                measure = await undo.enter_async_context(effect)
            self._write_status(BEGUN)
            if self._family in ("network", "disk"):
                await asyncio.sleep(ANSWERED_S)
        return measure

    def _should_continue(self) -> bool:
        if self._finished.is_set() or self._kind == "restart-agent":
            return False
        return self._family != "clock" or agent_process.is_alive(self._order)

    async def _lock(self) -> IO[bytes]:
        for _ in range(int(PREDECESSOR_S / LOOK_EVERY_S)):
            if lock := try_lock(self._order.data_dir, self._family):
                return lock
            await asyncio.sleep(LOOK_EVERY_S)
        raise InvalidRequestError(
            f"another {self._family} fault is already active on it; stop that one, or try again later"
        )

    def _report_failure(self, error: Exception) -> None:
        reason = (
            f"the fault did not start within {BEGIN_S:g} seconds"
            if isinstance(error, TimeoutError)
            else str(error)
        )
        self._write_status(" ".join(reason.split()).encode(errors="replace") + b"\n")

    def _write_status(self, line: bytes) -> None:
        with contextlib.suppress(BrokenPipeError):
            self._status_pipe.write(line)


def _main() -> None:
    order = msgspec.json.decode(sys.stdin.buffer.read(), type=Order)
    asyncio.run(FaultProcess(order, os.fdopen(int(sys.argv[1]), "wb", buffering=0)).run())


if __name__ == "__main__":
    _main()
