"""Run a chaos test: probe continuously, inject faults on schedule, and undo everything at the end."""

import asyncio
import functools
import itertools
import signal
import threading
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

import msgspec

from nomadpy.chaos.experiment.abort_conditions import Condition, Watch
from nomadpy.chaos.experiment.consistency import Consistency
from nomadpy.chaos.experiment.findings import assess
from nomadpy.chaos.experiment.guardian import Fault, FaultEvent
from nomadpy.chaos.experiment.guardian_client import GuardianClient
from nomadpy.chaos.experiment.invariant import INVARIANT, Invariant
from nomadpy.chaos.experiment.ledger import WRITE, CommandLedger
from nomadpy.chaos.experiment.outcome import (
    FINISHED,
    Criteria,
    Observation,
    Outage,
    Outcome,
    TaskChange,
)
from nomadpy.chaos.experiment.probe import Prober, Target, send_probe, session
from nomadpy.chaos.experiment.verdict import PAUSE_S, TRAFFIC, Strike, next_fault_ns
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import Call
from nomadpy.faults.schedule import MAX_S, Step
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.notifier import wait_at_most

AFTER_S = 5.0
"""How long an aborted run keeps probing for recovery."""
JUDGED_EVERY_S = 0.2
OBSERVED_EVERY_S = 1.0
LONGEST_COMMAND_S = 1800.0
"""The timeout of a start command that is scheduled with `+done`."""
CONFIRMATION_S = 90.0
"""How long past the recovery timeout the servers get to confirm that a restarted task is stable."""
_REPORT_DELAY_NS = 1_500_000_000
"""How long after a fault the servers may still be unaware of a task's exit."""
_MAX_THREADS = 128
_REPAIR_S = 60.0
"""The least time that replaced services get to start."""
_HELD = Result(checker=INVARIANT, valid=True, summary="the invariant held at every check")


class Application(Protocol):
    """The jobs under test. Its methods block, run concurrently, and report errors in their results."""

    def inject(
        self, name: str, for_s: float, halt: threading.Event, report: Callable[[FaultEvent], object]
    ) -> None:
        """Run a service fault until it ends or `halt` is set."""

    def observe(self) -> Observation:
        """Return the services' health, and the task events since the last call."""

    def logs(self, service: str) -> list[str]:
        """Return a service's last log lines."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """A run's settings. `rate` is requests per second per target, and `cleaning` is the command that removes the workload's data.

    `rounds` follow `steps`. Each waits until the application has recovered, and has times that start at zero.
    settle_s: how long after a successful verification it is repeated. repair: replaces the given services of a
    disposable application unless the event is set, and returns an error or "".
    """

    targets: tuple[Target, ...]
    rate: float
    time_limit_s: float
    faults: Mapping[str, Fault] = {}
    steps: tuple[Step, ...] = ()
    conditions: tuple[Condition, ...] = ()
    consistency: Consistency | None = None
    cleaning: str = ""
    ledger: CommandLedger | None = None
    application: Application | None = None
    rounds: tuple[tuple[Step, ...], ...] = ()
    recovery_timeout_s: float = 0.0
    criteria: Criteria = Criteria()
    settle_s: float = 0.0
    repair: Callable[[Sequence[str], threading.Event], str] | None = None
    invariant: Invariant | None = None

    @property
    def probes(self) -> list[str]:
        """The names under which requests are reported."""
        return [target.name for target in self.targets] + ([WRITE] if self.ledger else [])

    @property
    def all_steps(self) -> list[Step]:
        """Every fault of the run, in order."""
        return [step for steps in (self.steps, *self.rounds) for step in steps]


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """A run's current state. `recent` has whether each probe's latest requests succeeded."""

    elapsed_s: float
    started: int
    total: int
    activity: str
    recent: dict[str, list[bool]]
    waiting: dict[str, int]
    unhealthy: dict[str, str]


async def not_answering(targets: Sequence[Target]) -> str:
    """Probe each target once. Return the first failing target and the reason, or ""."""
    async with session() as client:
        for target in targets:
            if reason := await send_probe(client, target):
                return f"{target.name}: {reason}"
    return ""


async def _try_invariant(invariant: Invariant) -> Result:
    """Check an application that may still be down, which would fail any invariant."""
    if violation := await invariant.violation():
        summary = f"the invariant failed ({violation}), but the application had not recovered"
        return Result(checker=INVARIANT, valid=None, summary=summary)
    return _HELD


def _with_check(outcome: Outcome, result: Result | None) -> Outcome:
    """Add a check's result, which is None if it was interrupted."""
    if result is None:
        return msgspec.structs.replace(outcome, interrupted=True)
    return msgspec.structs.replace(outcome, checks=[*outcome.checks, result])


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
        self._halt_threads = threading.Event()
        self._by_probe: dict[str, list[Call]] = {probe: [] for probe in settings.probes}
        self._active: dict[str, Step] = {}
        self._concurrent: dict[str, bool] = {}
        self._prober = Prober(clock, self._started_at, self._record)
        self._started = self._recovered_ns = 0
        self._activity = "measuring the baseline"
        self._observation, self._observed_ns = Observation(), 0
        self._outages: list[Outage] = []
        self._task_changes: list[TaskChange] = []
        self._logs: dict[int, list[str]] = {}
        self._is_broken = False
        """Whether the last wait for a recovery failed."""
        self._held_ns = 0
        """When the invariant last held."""
        self._invariant_result: Result | None = None

    def progress(self, count: int) -> Progress:
        """Return the state, with up to `count` requests per probe. Any thread may call this."""
        return Progress(
            elapsed_s=self._now_ns() / 1e9,
            started=self._started,
            total=len(self._settings.all_steps),
            activity=", ".join(list(self._active)) or self._activity,
            recent={
                probe: [call.done.type == "ok" for call in calls[-count:]]
                for probe, calls in self._by_probe.items()
            },
            waiting={probe: self._prober.pending(probe) for probe in self._by_probe},
            unhealthy=self._observation.unhealthy,
        )

    async def run(self) -> Outcome:
        """Run until the time limit, an interrupt or an abort condition. Every fault is undone before this returns."""
        self._catch_signals()
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(_MAX_THREADS))
        outcome = await self._verify(await self._run_with_workload())
        outcome = await self._with_invariant(outcome)
        if self._settings.application and not self._interrupted:
            await asyncio.to_thread(self._collect_logs, outcome)
        return msgspec.structs.replace(outcome, logs=self._logs)

    async def _verify(self, outcome: Outcome) -> Outcome:
        if self._settings.ledger is None or self._interrupted:
            return outcome
        self._activity = "verifying the writes"
        self._report(f"{self._now()}  {self._activity}")
        result = await self._unless_interrupted(self._check(self._settings.ledger, outcome))
        return _with_check(outcome, result)

    async def _unless_interrupted(self, checking: Coroutine[None, None, Result]) -> Result | None:
        async with asyncio.TaskGroup() as tasks:
            check = tasks.create_task(checking, name="verify")
            while not (check.done() or self._interrupted):
                await asyncio.wait([check], timeout=JUDGED_EVERY_S)
            if check.cancel():
                return None
        return check.result()

    async def _with_invariant(self, outcome: Outcome) -> Outcome:
        """Add the violation that stopped the run, or else the result of a final check."""
        invariant, result = self._settings.invariant, self._invariant_result
        if result is not None and result.valid is False:
            return _with_check(outcome, result)
        if invariant is None or self._interrupted:
            return outcome
        if self._is_broken or self._abort_reason or any(strike.stuck for strike in self._past):
            return _with_check(outcome, await self._unless_interrupted(_try_invariant(invariant)))
        result = await self._unless_interrupted(self._check_invariant(invariant))
        return _with_check(outcome, result)

    async def _invariant_holds(self) -> bool:
        """Check between faults. A violation ends the run, because its damage would hide that of later faults."""
        if (invariant := self._settings.invariant) is None:
            return True
        result = await self._unless_interrupted(self._check_invariant(invariant, is_probing=True))
        self._invariant_result = result
        return result is not None and bool(result.valid)

    async def _check_invariant(self, invariant: Invariant, *, is_probing: bool = False) -> Result:
        """A violation's `moments` are the starts of the faults since the invariant last held."""
        self._activity = "checking the invariant"
        if violation := await invariant.violation():
            self._report(
                f"{self._now()}  waiting up to {invariant.patience_s:g}s for the invariant: {violation}"
            )
            # Under constant load, some request is always half done.
            self._prober.is_paused = True
            while is_probing and any(map(self._prober.pending, self._by_probe)):
                if not await self._pause():
                    break
            violation = await invariant.lasting_violation()
            self._prober.is_paused = False
        if not violation:
            self._held_ns = self._now_ns()
            return _HELD
        return Result(
            checker=INVARIANT,
            valid=False,
            summary=f"the invariant failed ({violation})",
            moments=[strike.begin_ns for strike in self._past if strike.begin_ns >= self._held_ns],
        )

    async def _check(self, ledger: CommandLedger, outcome: Outcome) -> Result:
        result = await ledger.check(outcome.calls)
        settle_s = self._settings.settle_s
        if not (result.valid and outcome.strikes and settle_s):
            return result
        self._activity = f"waiting {settle_s:g}s for replicas to converge, then verifying again"
        self._report(f"{self._now()}  {self._activity}")
        return await ledger.recheck(outcome.calls, settle_s)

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
                    prober = self._prober = Prober(self._clock, self._started_at, self._record)
                    probing = prober.run(self._settings.targets, self._settings.rate, stopping)
                    tasks.create_task(probing, name="probes")
                    if ledger := self._settings.ledger:
                        writing = prober.write(ledger, self._settings.rate, stopping)
                        tasks.create_task(writing, name="writes")
                    abort_watcher = tasks.create_task(
                        self._watch_abort_conditions(), name="conditions"
                    )
                    observer = tasks.create_task(self._observe(), name="health")
                    await self._inject_faults(guardian)
                    abort_watcher.cancel()
                if self._abort_reason and not self._interrupted:
                    await asyncio.sleep(AFTER_S)
                observer.cancel()
            finally:
                stopping.set()
        return self._outcome()

    def _outcome(self, since_ns: int = 0) -> Outcome:
        strikes = (
            self._with_health(strike) for strike in self._past if strike.begin_ns >= since_ns
        )
        return Outcome(
            calls=[call for call in self._calls if call.done.time >= since_ns],
            strikes=sorted(strikes, key=lambda strike: strike.begin_ns),
            given_up=self._abort_reason,
            interrupted=self._interrupted,
            criteria=self._settings.criteria,
            outages=list(self._outages),
            task_changes=list(self._task_changes),
            unsent_ns=list(self._prober.unsent_ns),
            unobserved=self._observation.error,
            skipped=[step.nemesis for step in self._settings.all_steps[self._started :]],
        )

    def _with_health(self, strike: Strike) -> Strike:
        until_ns = next_fault_ns(strike, self._past)
        ends = (o.end_ns or 0 for o in self._outages if strike.begin_ns <= o.begin_ns < until_ns)
        return msgspec.structs.replace(strike, healthy_ns=max(ends, default=0))

    async def _inject_faults(self, guardian: GuardianClient) -> None:
        if not await self._run_steps(guardian, self._settings.steps, 0.0):
            return
        await self._wait_until(self._settings.time_limit_s)
        for steps in self._settings.rounds:
            if not await self._can_continue():
                return
            if not await self._run_steps(guardian, steps, self._now_ns() / 1e9):
                return
        if self._past:
            self._is_broken = not await self._await_recovery(is_final=True)

    async def _can_continue(self) -> bool:
        """Wait for recovery. Further faults would prove nothing about an application that is already broken."""
        await self._await_ends()
        if self._past:
            has_recovered = await self._await_recovery()
            if self._halt.is_set() or any(strike.stuck for strike in self._past):
                return False
            if has_recovered:
                await asyncio.to_thread(self._collect_logs, self._outcome(self._recovered_ns))
            elif not await self._repair():
                self._is_broken = True
                return False
            if not await self._invariant_holds():
                return False
        self._recovered_ns = self._now_ns()
        return True

    async def _repair(self) -> bool:
        """Replace the suspects and, if that is not enough, every service. Return whether the application works again."""
        repair = self._settings.repair
        health = self._observation
        if repair is None or health.error or FINISHED in health.unhealthy.values():
            return False
        outcome = self._outcome(self._recovered_ns)
        await asyncio.to_thread(self._collect_logs, outcome)
        now_ns = self._now_ns()
        for index, strike in enumerate(self._past):
            if strike.begin_ns >= self._recovered_ns:
                self._past[index] = msgspec.structs.replace(strike, repair_ns=now_ns)
        members = self._settings.criteria.members
        suspects = {name for result in assess(outcome) for name in result.suspects}
        for names in filter(None, ([name for name in members if name in suspects], members)):
            self._activity = f"no recovery: replacing {', '.join(names)} to repair the preview"
            self._report(f"{self._now()}  {self._activity}")
            async with asyncio.TaskGroup() as tasks:
                replacing = tasks.create_task(
                    asyncio.to_thread(repair, names, self._halt_threads), name="repair"
                )
                while not replacing.done():
                    if not await self._pause():
                        self._halt_threads.set()
                        return False
            if error := replacing.result():
                self._report(f"{self._now()}  the repair failed: {error}")
            elif await self._await_recovery(repaired_ns=self._now_ns()):
                return True
            if self._halt.is_set():
                break
        return False

    async def _await_ends(self) -> None:
        while self._active and await self._pause():
            pass

    async def _run_steps(
        self, guardian: GuardianClient, steps: Sequence[Step], offset_s: float
    ) -> bool:
        """Start each fault on time, and wait until all have ended. Return whether all were started.

        A fault that overruns postpones the later ones. With service faults or an invariant, so does a recovery that outlasts a pause.
        """
        application, loop = self._settings.application, asyncio.get_running_loop()
        waits_for_recovery = bool(self._settings.criteria.subjects or self._settings.invariant)

        def report(event: FaultEvent) -> None:
            loop.call_soon_threadsafe(self._on_fault_event, event)

        async with asyncio.TaskGroup() as tasks:
            try:
                for index, step in enumerate(steps):
                    is_concurrent = any(step.start_s < s.end_s + PAUSE_S for s in steps[:index])
                    if index and waits_for_recovery and not is_concurrent:
                        if not await self._can_continue():
                            return False
                        offset_s = max(offset_s, self._now_ns() / 1e9 - step.start_s)
                    await self._wait_until(offset_s + step.start_s)
                    while self._must_wait(step) and await self._pause():
                        offset_s = self._now_ns() / 1e9 - step.start_s
                    if self._halt.is_set():
                        return False
                    name, for_s = step.nemesis, step.end_s - step.start_s
                    self._active[name], self._concurrent[name] = step, is_concurrent
                    self._started += 1
                    self._activity = "waiting for recovery"
                    if application and name in self._settings.criteria.subjects:
                        arguments = (name, for_s, self._halt_threads, report)
                        tasks.create_task(
                            asyncio.to_thread(application.inject, *arguments), name=name
                        )
                    elif step.length == "done":
                        guardian.begin(
                            self._settings.faults[name], LONGEST_COMMAND_S, until_exit=True
                        )
                    else:
                        guardian.begin(self._settings.faults[name], for_s)
                await self._await_ends()
            finally:
                if self._active:
                    self._halt_threads.set()
        return True

    def _must_wait(self, step: Step) -> bool:
        return any(
            name == step.nemesis
            or other.length == "done"
            or name in self._settings.criteria.subjects
            for name, other in self._active.items()
            if other.end_s <= step.start_s
        )

    async def _await_recovery(self, *, is_final: bool = False, repaired_ns: int = 0) -> bool:
        """Wait until every probe is steady and every job is healthy. Past the timeout, any failure ends the wait."""
        ended_ns = max([repaired_ns, *(strike.end_ns for strike in self._past)])
        timeout_s = max(self._settings.recovery_timeout_s, _REPAIR_S if repaired_ns else 0.0)
        deadline_ns = max(self._now_ns(), ended_ns + timeout_s * 1e9)
        while await self._pause():
            health, now_ns = self._observation, self._now_ns()
            healthy_ns = max([ended_ns, *(outage.end_ns or 0 for outage in self._outages)])
            unsteady = [p for p in self._by_probe if not self._is_steady(p, healthy_ns)]
            is_stale = (
                bool(self._settings.application) and self._observed_ns < ended_ns + _REPORT_DELAY_NS
            )
            if not (unsteady or is_stale or health.unhealthy or health.error):
                if not (is_final and health.restarted):
                    return True
                if not self._activity.startswith("confirming"):
                    self._report("Waiting about a minute, to rule out a crash loop")
                self._activity = f"confirming that {', '.join(health.restarted)} stays up"
                if now_ns > deadline_ns + CONFIRMATION_S * 1e9:
                    self._record_outages(health.restarted)
                    return False
            elif now_ns > deadline_ns and (
                health.unhealthy
                or health.error
                or any(self._has_just_failed(probe, ended_ns, deadline_ns) for probe in unsteady)
            ):
                return False
        return False

    def _is_steady(self, probe: str, since_ns: int) -> bool:
        """Successes count only up to the oldest unfinished request, which may still fail."""
        pending_ns = self._prober.pending_since_ns(probe)
        calls = list(
            itertools.takewhile(lambda c: c.done.time >= since_ns, reversed(self._by_probe[probe]))
        )
        failed_ns = max([since_ns, *(c.start_ns for c in calls if c.done.type != "ok")])
        successes = sum(failed_ns < call.start_ns < pending_ns for call in calls)
        return successes >= (1 if probe == TRAFFIC else self._settings.criteria.steady)

    def _has_just_failed(self, probe: str, ended_ns: int, deadline_ns: float) -> bool:
        calls = itertools.takewhile(
            lambda c: c.done.time >= deadline_ns, reversed(self._by_probe[probe])
        )
        return any(call.done.type != "ok" and call.start_ns > ended_ns for call in calls)

    async def _observe(self) -> None:
        while application := self._settings.application:
            requested_ns = self._now_ns()
            observation = await asyncio.to_thread(application.observe)
            self._observation, self._observed_ns = observation, requested_ns
            if not observation.error:
                self._record_outages(observation.unhealthy)
            self._task_changes += [
                msgspec.structs.replace(change, time_ns=self._now_ns())
                for change in observation.changes
            ]
            await asyncio.sleep(OBSERVED_EVERY_S)

    def _record_outages(self, unhealthy: Mapping[str, str]) -> None:
        new, now_ns = dict(unhealthy), self._now_ns()
        for index, outage in enumerate(self._outages):
            if outage.end_ns is None and outage.service in new:
                self._outages[index] = msgspec.structs.replace(
                    outage, reason=new.pop(outage.service)
                )
            elif outage.end_ns is None:
                self._outages[index] = msgspec.structs.replace(outage, end_ns=now_ns)
        self._outages += [Outage(service, reason, now_ns) for service, reason in new.items()]

    def _collect_logs(self, outcome: Outcome) -> None:
        """Save the logs of the services that findings mention, before later faults bury them."""
        if (application := self._settings.application) is None:
            return
        logs = functools.cache(application.logs)
        for strike, result in zip(outcome.strikes, assess(outcome), strict=False):
            if result.suspects and strike.begin_ns not in self._logs:
                self._logs[strike.begin_ns] = [
                    line for name in result.suspects for line in logs(name)
                ]

    async def _pause(self) -> bool:
        return await self._wait_until(self._now_ns() / 1e9 + JUDGED_EVERY_S)

    async def _wait_until(self, time_s: float) -> bool:
        """Wait until a time in the run. Return False if the run ends first."""
        remaining_s = self._started_at + time_s - self._clock.monotonic()
        await wait_at_most(self._halt, max(0.0, remaining_s))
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
        self._by_probe[call.invoke.key].append(call)
        for watch in self._watches:
            if call.invoke.key != TRAFFIC or watch.condition.quantile is None:
                watch.add(call)

    def _on_fault_event(self, fault_event: FaultEvent) -> None:
        at = int((fault_event.at - self._started_at) * 1e9)
        strike = self._strikes.get(fault_event.name) or Strike(
            fault=fault_event.name, begin_ns=at, end_ns=at, confirmed_ns=self._now_ns()
        )
        words = {"began": "begins", "missed": "failed to start", "ended": "was undone"}
        word = words.get(fault_event.event, "may still be active")
        if fault_event.event == "ended" and fault_event.name in self._settings.criteria.subjects:
            word = "ended"
        trouble = fault_event.text or self._unfinished(fault_event)
        detail = trouble or fault_event.effect
        self._report(f"{at / 1e9:7.1f} s  {fault_event.name} {word}{detail and ': '}{detail}")
        strike = msgspec.structs.replace(
            strike,
            end_ns=at,
            trouble="; ".join(filter(None, (strike.trouble, trouble))),
            stuck=fault_event.event == "stuck",
            effect=fault_event.effect,
            cut_short=fault_event.cut_short,
            is_concurrent=self._concurrent.get(fault_event.name, False),
        )
        if fault_event.event in ("ended", "stuck"):
            self._strikes.pop(fault_event.name, None)
            self._active.pop(fault_event.name, None)
            self._past.append(strike)
        else:
            self._strikes[fault_event.name] = strike

    def _unfinished(self, event: FaultEvent) -> str:
        """Only a duration in the schedule shows that a start command is meant to be terminated."""
        step = self._active.get(event.name)
        if not (event.cut_short and step) or step.length == "given" or self._halt.is_set():
            return ""
        if step.length == "done":
            return f"the start command was still running after {LONGEST_COMMAND_S:g}s, and was terminated"
        entry, length = f"{event.name}@{step.start_s:g}s", f"{step.end_s - step.start_s:g}s"
        return (
            f"the start command was still running after {length}, and was terminated. Schedule "
            f"{entry}+done to let it finish, or {entry}+{length} if that is intended"
        )

    def _now_ns(self) -> int:
        return int((self._clock.monotonic() - self._started_at) * 1e9)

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
