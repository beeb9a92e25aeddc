"""Run a chaos test: probe continuously, inject faults on schedule, and undo everything at the end."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Mapping, Sequence

import msgspec

from nomadpy.faults.chaos.abort_conditions import Condition, Watch
from nomadpy.faults.chaos.consistency import Consistency
from nomadpy.faults.chaos.guardian import Fault, FaultEvent
from nomadpy.faults.chaos.guardian_client import GuardianClient
from nomadpy.faults.chaos.ledger import CommandLedger
from nomadpy.faults.chaos.probe import Prober, Target, ask, session
from nomadpy.faults.chaos.verdict import Strike
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import NEMESIS, Call, History, Op
from nomadpy.faults.schedule import MAX_S, Step
from nomadpy.runtime.clock import Clock

AFTER_S = 5.0
"""How long an aborted run keeps probing for recovery."""
JUDGED_EVERY_S = 0.2


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """A run's settings. `rate` is requests per second per target, and `cleaning` is the command that removes the workload's data."""

    targets: tuple[Target, ...]
    rate: float
    time_limit_s: float
    faults: Mapping[str, Fault] = {}
    steps: tuple[Step, ...] = ()
    conditions: tuple[Condition, ...] = ()
    consistency: Consistency | None = None
    cleaning: str = ""
    ledger: CommandLedger | None = None


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """A run's results. `given_up` describes the abort condition that triggered, `checks` are the workload's verdicts, and
    `left_behind` says why its data was not removed.
    """

    calls: list[Call]
    strikes: list[Strike]
    given_up: str = ""
    interrupted: bool = False
    checks: list[Result] = []
    left_behind: str = ""

    def history(self) -> History:
        """The results as history records, for charts."""
        ops = [op for call in self.calls for op in (call.invoke, call.done)]
        for strike in self.strikes:
            for f, at in (("start", strike.begin_ns), ("stop", strike.end_ns)):
                ops.append(Op(time=at, type="info", process=NEMESIS, f=f, key=strike.fault))
        return History(ops)


async def not_answering(targets: Sequence[Target]) -> str:
    """Probe each target once. Return the first failing target and the reason, or ""."""
    async with session() as client:
        for target in targets:
            if reason := await ask(client, target):
                return f"{target.name}: {reason}"
    return ""


class ChaosRun:
    """Executes one run, and calls `say` with a line for each fault event."""

    def __init__(self, settings: Settings, clock: Clock, say: Callable[[str], None]) -> None:
        self._settings = settings
        self._clock = clock
        self._report = say
        self._calls: list[Call] = []
        self._strikes: dict[str, Strike] = {}
        self._past: list[Strike] = []
        self._watches = [Watch(condition) for condition in settings.conditions]
        self._abort_reason = ""
        self._interrupted = False
        self._started_at = clock.monotonic()
        self._halt = asyncio.Event()
        """Set when no further fault may begin, and all are to be undone."""

    async def run(self) -> Outcome:
        """Run until the time limit, an interrupt or an abort condition. Every fault is undone before this returns."""
        self._catch_signals()
        outcome = await self._run_with_workload()
        if self._settings.ledger is None or self._interrupted:
            return outcome
        self._report(f"{self._now()}  verifying the writes")
        async with asyncio.TaskGroup() as tasks:
            check = tasks.create_task(self._settings.ledger.check(outcome.calls), name="verify")
            while not (check.done() or self._interrupted):
                await asyncio.wait([check], timeout=JUDGED_EVERY_S)
            if check.cancel():
                return msgspec.structs.replace(outcome, interrupted=True)
        return msgspec.structs.replace(outcome, checks=[*outcome.checks, check.result()])

    async def _run_with_workload(self) -> Outcome:
        consistency = self._settings.consistency
        if consistency is None:
            return await self._probe_and_inject()
        fault_events: list[FaultEvent] = []
        # A separate guardian removes the workload's data, even if this process is killed.
        async with GuardianClient(self._clock, fault_events.append, self._lost) as guardian:
            guardian.begin(Fault("workload", "true", self._settings.cleaning), 2 * MAX_S)
            try:
                outcome = await self._probe_and_inject()
            finally:
                await asyncio.to_thread(consistency.stop)
            checks = [] if outcome.interrupted else await asyncio.to_thread(consistency.check)
        left_behind = "".join(
            fault_event.text for fault_event in fault_events if fault_event.event == "stuck"
        )
        return msgspec.structs.replace(outcome, checks=checks, left_behind=left_behind)

    async def _probe_and_inject(self) -> Outcome:
        stopping = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            try:
                async with GuardianClient(
                    self._clock, self._on_fault_event, self._lost
                ) as guardian:
                    self._started_at = self._clock.monotonic()
                    if self._settings.consistency is not None:
                        self._settings.consistency.start(self._started_at)
                    prober = Prober(self._clock, self._started_at, self._record)
                    probing = prober.run(self._settings.targets, self._settings.rate, stopping)
                    tasks.create_task(probing, name="probes")
                    if ledger := self._settings.ledger:
                        writing = prober.write(ledger, self._settings.rate, stopping)
                        tasks.create_task(writing, name="writes")
                    abort_watcher = tasks.create_task(
                        self._watch_abort_conditions(), name="conditions"
                    )
                    await self._inject_faults(guardian)
                    abort_watcher.cancel()
                if self._abort_reason and not self._interrupted:
                    await asyncio.sleep(AFTER_S)
            finally:
                stopping.set()
        return Outcome(
            calls=self._calls,
            strikes=sorted(self._past, key=lambda strike: strike.begin_ns),
            given_up=self._abort_reason,
            interrupted=self._interrupted,
        )

    async def _inject_faults(self, guardian: GuardianClient) -> None:
        for step in self._settings.steps:
            if not await self._wait_until(step.start_s):
                return
            guardian.begin(self._settings.faults[step.nemesis], step.end_s - step.start_s)
        await self._wait_until(self._settings.time_limit_s)

    async def _wait_until(self, time_s: float) -> bool:
        """Wait until a time in the run. Return False if the run ends first."""
        remaining_s = self._started_at + time_s - self._clock.monotonic()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._halt.wait(), max(0.0, remaining_s))
        return not self._halt.is_set()

    async def _watch_abort_conditions(self) -> None:
        while self._watches and not self._halt.is_set():
            await asyncio.sleep(JUDGED_EVERY_S)
            for watch in self._watches:
                violation = watch.too_much()
                if violation and not self._abort_reason:
                    self._abort_reason = f"{watch.condition.text}: {violation}"
                    self._report(f"{self._now()}  aborted, {self._abort_reason}")
                    self._halt.set()

    def _record(self, call: Call) -> None:
        self._calls.append(call)
        for watch in self._watches:
            watch.add(call)

    def _on_fault_event(self, fault_event: FaultEvent) -> None:
        at = int((fault_event.at - self._started_at) * 1e9)
        now = int((self._clock.monotonic() - self._started_at) * 1e9)
        strike = self._strikes.get(fault_event.name) or Strike(
            fault=fault_event.name, begin_ns=at, end_ns=at, confirmed_ns=now
        )
        words = {"began": "begins", "missed": "failed to start", "ended": "was undone"}
        word = words.get(fault_event.event, "may still be active")
        self._report(
            f"{at / 1e9:7.1f} s  {fault_event.name} {word}{fault_event.text and ': '}{fault_event.text}"
        )
        error = "; ".join(filter(None, (strike.trouble, fault_event.text)))
        strike = msgspec.structs.replace(
            strike, end_ns=at, trouble=error, stuck=fault_event.event == "stuck"
        )
        if fault_event.event in ("ended", "stuck"):
            self._strikes.pop(fault_event.name, None)
            self._past.append(strike)
        else:
            self._strikes[fault_event.name] = strike

    def _lost(self) -> None:
        self._interrupted = True
        self._halt.set()
        self._report(f"{self._now()}  the fault injection process was killed: ending the run")

    def _now(self) -> str:
        return f"{self._clock.monotonic() - self._started_at:7.1f} s"

    def _catch_signals(self) -> None:
        loop = asyncio.get_running_loop()

        def interrupted(number: int) -> None:
            self._interrupted = True
            self._halt.set()
            # A second signal exits immediately, and the guardian undoes the active faults.
            loop.remove_signal_handler(number)
            signal.signal(number, signal.SIG_DFL)
            self._report(f"{self._now()}  interrupted: undoing all faults")

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, interrupted, number)
