"""Run the health checks for all services on a node, each at its own interval.

One asyncio task schedules the checks, and each run is a short-lived task, with at most MAX_AT_ONCE running
concurrently. First runs are staggered and intervals are jittered, so checks do not all run in lockstep. Later runs
are grouped into small batches, because a check that has to wake the process costs several times as much.
"""

import asyncio
import heapq
import itertools
import math
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence

import msgspec

from nomadpy.agent.runner.pause import TaskPause
from nomadpy.agent.services.addresses import Network, Place, may_connect
from nomadpy.agent.services.check_rules import (
    CheckSpec,
    Outcome,
    Record,
    after,
    fails_deployment,
    first_record,
    is_healthy,
    must_restart,
)
from nomadpy.agent.services.port_gates import OPTIONAL_WAIT_S, WATCH_S, UnusedPorts
from nomadpy.agent.services.probes import Probes, RunScript, url_of
from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

MAX_AT_ONCE = 500
SOON_S = 0.5
"""A new task's checks first run within this time."""
_RESUME_S = 10.0
"""After an agent restart, an allocation's checks first run within this time, or within the shortest of their intervals."""
STARTING_S = 5.0
"""A new service may not be listening yet, so failures are reported only once a check is this old."""
EARLY_S = 5.0
"""Until a check first passes, it gets extra runs between its regular ones, at least this far apart."""
_EARLY_NETWORK_S = 0.05
"""The same for a network check, which is cheap, and which a request to a service scaled to zero may be waiting for."""
EARLY_SHARE = 0.25
"""The gap between extra runs grows to this fraction of the check's age, so a check that never passes gets few."""
JITTER = 0.05
_CHECKS_PER_TICK = 20
_PROBE_ATTEMPTS = 3
_OVERLOAD_PER_CORE = 4
OVERLOAD_GRACE_S = 30.0
"""How long the check of an elected instance may keep timing out on an overloaded host."""
MAX_REPORTED = 200
"""The maximum number of output characters in an event."""


class Check:
    """An active check. script: runs a command in its task; None while the task is not running.

    changed: called when the status changes. restart: restarts the check's target. has_target: whether the target is
    running; failures count toward a restart only then. started_s: when the target last started, if that is not
    `began_s`. read: returns the result of a check that the driver runs. diagnose: describes what the target listens on.
    pauses: those of the allocation's tasks. may_respond: whether any of them is running; extra runs wait for that.
    is_held: whether it must wait for its task's startup check.
    """

    def __init__(
        self,
        spec: CheckSpec,
        place: Place,
        *,
        record: Record,
        began_s: float,
        script: Callable[[], RunScript | None],
        changed: Callable[[], None],
        restart: Callable[[str], None],
        has_target: Callable[[], bool] = lambda: True,
        started_s: Callable[[], float] | None = None,
        read: Callable[[], Outcome] | None = None,
        diagnose: Callable[[Check], Awaitable[str]] | None = None,
        pauses: Callable[[], list[TaskPause]] = list,
        namespace: str = "",
        may_respond: Callable[[], bool] = lambda: True,
        is_held: Callable[[], bool] = lambda: False,
    ) -> None:
        self.namespace = namespace
        self.spec = spec
        self.place = place
        self.record = record
        self.began_s = began_s
        self.script = script
        self.changed = changed
        self.restart = restart
        self.has_target = has_target
        self.started_s = started_s or (lambda: self.began_s)
        self.read = read
        self.diagnose = diagnose
        self.pauses = pauses
        self.may_respond = may_respond
        self.is_held = is_held
        self.diagnosis = ""
        self.diagnosed_s = began_s
        self.exhausted = ""
        """Describes the failure that fails a deployment. It outlasts the record, which check_restart resets."""
        self.wanted = True
        self.failure_lasts = False
        self.has_passed = False
        self.is_resuming = False
        """Whether its task outlived an agent, and this agent has yet to run it. Its status then says nothing about the task."""
        self.regular_run_s = began_s
        """When the next run at its interval is due."""

    @property
    def healthy(self) -> bool:
        """Whether a deployment may proceed."""
        return is_healthy(self.spec, self.record)

    def start_over(self, now_s: float) -> None:
        """Its task has started: the grace period begins again, and earlier failures no longer count toward a restart."""
        self.began_s = now_s
        self.has_passed = False
        self.exhausted = self.diagnosis = ""
        self.record = msgspec.structs.replace(self.record, bad=0)

    def end_resuming(self) -> None:
        """Let its status be reported from now on."""
        if self.is_resuming:
            self.is_resuming = False
            self.changed()

    def described(self) -> str:
        """Describe the check and its latest result for display."""
        spec, outcome = self.spec, self.record.outcome
        detail = f"status {outcome.code}" if outcome.code else outcome.output.strip()[:MAX_REPORTED]
        detail = detail.removeprefix("nomad: ")
        if self.diagnosis:
            detail += f"; {self.diagnosis}"
        target = (
            f"{url_of(spec).partition('?')[0]}: "
            if spec.definition.type == "http" and not spec.problem
            else ""
        )
        return (
            f'"{spec.definition.name}" ({target}{detail})'
            if detail
            else f'"{spec.definition.name}"'
        )

    def shown(self) -> AllocCheckStatus:
        """Return the status in the API's format."""
        spec, record = self.spec, self.record
        return AllocCheckStatus(
            id=spec.id,
            check=spec.definition.name,
            group=spec.alloc,
            mode="healthiness" if spec.decides_health else "readiness",
            output=record.outcome.output,
            service=spec.service,
            task=spec.task,
            status=record.status,
            status_code=record.outcome.code,
            timestamp=record.time_s,
        )


def _is_host_overloaded() -> bool:
    return os.getloadavg()[0] > _OVERLOAD_PER_CORE * (os.cpu_count() or 1)


def _is_network_check(check: Check) -> bool:
    return check.read is None and check.spec.definition.type != "script"


def _tick_s(interval_s: float, checks: int) -> float:
    """Return the granularity of a check's schedule: a power of two, so that different intervals share their ticks."""
    longest_s = min(1.0, interval_s * min(2 * JITTER, _CHECKS_PER_TICK / (checks + 1)))
    return 2.0 ** math.floor(math.log2(longest_s))


class Checks:
    """All checks on the node."""

    def __init__(
        self,
        clock: Clock,
        entropy: Entropy,
        allowed: Sequence[Network] = (),
        inside: Callable[[str], str] = lambda _: "",
        *,
        confine: bool = False,
    ) -> None:
        """allowed: networks that checks may connect to besides their allocation's own addresses. inside: see Probes.

        confine: the client option `network.confine`.
        """
        self._confine = confine
        self._clock = clock
        self._entropy = entropy
        self._allowed = allowed
        self._netns_of = inside
        self._probes = Probes(inside)
        self._unused_ports = UnusedPorts()
        self._due: list[tuple[float, int, Check]] = []
        self._number = itertools.count()
        self._wake = asyncio.Event()
        self._slots = asyncio.Semaphore(MAX_AT_ONCE)

    def first(self, spec: CheckSpec) -> Record:
        """The record of a check that has not run yet."""
        return first_record(spec, self._now_s())

    def may_probe(self, places: Iterable[Place], address: str, port: int) -> bool:
        """Whether a check from one of these networks, or without a network, may connect to an address."""
        no_network = Place(host_ip="", ports=[], driver=None, network=None)
        return any(self._may_connect(location, address, port) for location in (no_network, *places))

    def _may_connect(self, location: Place, address: str, port: int) -> bool:
        if (
            self._confine
            and location.inside
            and not (location.network and location.network.address)
        ):
            # A group in `none` mode has no address, but is not in the host's network either.
            location = Place(host_ip="", driver=location.driver)
        return may_connect(location, address, port, self._allowed)

    def is_reachable_from_host(self, check: Check) -> bool:
        """Whether another program on this host could run the check, and the job may have it connect to the target."""
        spec = check.spec
        if spec.definition.strict or spec.start_period_s or spec.initial_delay_s:
            return False
        if spec.problem or spec.definition.type == "script" or self._netns_of(spec.address):
            return False
        return self._may_connect(check.place, spec.address, spec.port)

    def start(self, checks: Iterable[Check], *, spread: bool) -> None:
        """Schedule these checks until they are removed. spread: stagger them more widely, as after an agent restart."""
        now, checks = self._clock.monotonic(), list(checks)
        # Their first results are reported together, so none may be much later than the others.
        spread_s = min([_RESUME_S, *(check.spec.interval_s for check in checks)])
        for check in checks:
            window_s = spread_s if spread else min(SOON_S, check.spec.interval_s)
            check.regular_run_s = now + self._entropy.uniform(0.0, window_s)
            self._schedule(
                check, now if _is_network_check(check) and not spread else check.regular_run_s
            )

    async def run(self) -> None:
        """Run checks forever."""
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    await self._until_due()
                    _, _, check = heapq.heappop(self._due)
                    if not check.wanted:
                        continue
                    await self._slots.acquire()
                    name = f"check {check.spec.definition.name}"
                    group.create_task(self._perform(check), name=name).add_done_callback(
                        lambda _: self._slots.release()
                    )
        finally:
            await self._probes.close()

    async def _until_due(self) -> None:
        while True:
            self._wake.clear()
            wait = self._due[0][0] - self._clock.monotonic() if self._due else None
            if wait is not None and wait <= 0:
                return
            await wait_at_most(self._wake, wait)

    def _schedule(self, check: Check, at: float) -> None:
        if not self._due or at < self._due[0][0]:
            self._wake.set()
        heapq.heappush(self._due, (at, next(self._number), check))

    async def _perform(self, check: Check) -> None:
        started_s = self._clock.monotonic()
        delay_s, period_s = check.spec.initial_delay_s, check.spec.start_period_s
        if delay_s and started_s < (first_run_s := check.started_s() + delay_s):
            check.end_resuming()
            self._schedule(check, first_run_s)
            return
        if check.spec.is_startup and check.has_passed:
            check.end_resuming()
            self._schedule(check, started_s + check.spec.interval_s)
            return
        if check.is_held():
            check.end_resuming()
            self._schedule(check, started_s + SOON_S)
            return
        if started_s < check.regular_run_s and not check.may_respond():
            self._schedule(check, self._next_run_s(check))
            return
        earlier_diagnosis, may_open = check.diagnosis, False
        try:
            outcome = await self._outcome(check)
            while self._is_excused(check, outcome, started_s):
                outcome = await self._outcome(check)
            if check.spec.gate:
                uptime_s = started_s - check.started_s() if check.has_target() else 0
                is_open = outcome.status == "success"
                may_open = not is_open and uptime_s < WATCH_S
                outcome = self._unused_ports.outcome(check.namespace, check.spec, outcome, uptime_s)
                if check.has_passed and not (is_open and uptime_s < OPTIONAL_WAIT_S):
                    # A gate never closes again, and reports a port as open only if a full wait would have seen that.
                    outcome = check.record.outcome
            await self._diagnose(check, outcome)
        except Exception as bug:
            log.exception("unexpected error in health check", check=check.spec.definition.name)
            outcome = Outcome(status="failure", output=f"nomad: internal error: {bug!r}")
        if not check.wanted:
            return
        # An extra run counts only if it passes, because failure thresholds assume the regular interval.
        if started_s >= check.regular_run_s or outcome.status == "success":
            starting = period_s and started_s < check.started_s() + period_s
            if starting and not check.has_passed and outcome.status != "success":
                check.record = msgspec.structs.replace(
                    check.record, outcome=outcome, time_s=self._now_s(), in_a_row=0
                )
            else:
                self._record_outcome(check, outcome)
            check.end_resuming()
            pause = check.spec.interval_s * self._entropy.uniform(1 - JITTER, 1 + JITTER)
            tick_s = _tick_s(check.spec.interval_s, len(self._due))
            check.regular_run_s = round((started_s + pause) / tick_s) * tick_s
        if check.diagnosis not in ("", earlier_diagnosis) and check.record.status == "failure":
            check.failure_lasts = True
            check.changed()
        if check.spec.gate and check.has_passed and not may_open:
            return
        self._schedule(check, self._next_run_s(check))

    def _is_excused(self, check: Check, outcome: Outcome, started_s: float) -> bool:
        """Whether to ignore a timeout. An overloaded host delays every response, and no other instance could take the traffic."""
        is_serving = check.spec.is_elected and check.record.status == "success" and check.wanted
        is_recent = self._clock.monotonic() - started_s < OVERLOAD_GRACE_S
        return outcome.has_timed_out and is_serving and is_recent and _is_host_overloaded()

    async def _diagnose(self, check: Check, outcome: Outcome) -> None:
        """Find out why a new task's check gets no response. That reads /proc, so the time between attempts doubles."""
        spec = check.spec
        connects = spec.definition.type in ("http", "tcp", "grpc") and not spec.problem
        if outcome.status != "failure" or outcome.code or not connects or check.diagnose is None:
            check.diagnosis = ""
            return
        now_s = self._clock.monotonic()
        if now_s - check.began_s >= max(STARTING_S, 2 * (check.diagnosed_s - check.began_s)):
            check.diagnosed_s = now_s
            check.diagnosis = await check.diagnose(check)

    def _next_run_s(self, check: Check) -> float:
        """The first run often comes before the service listens, and a long interval would outlast its deployment."""
        now = self._clock.monotonic()
        gap_s = _EARLY_NETWORK_S if _is_network_check(check) else EARLY_S
        early = now + max(gap_s, (now - check.began_s) * EARLY_SHARE)
        if not check.has_passed and early + gap_s < check.regular_run_s:
            return early
        return max(check.regular_run_s, now)

    async def _outcome(self, check: Check) -> Outcome:
        spec = check.spec
        if check.read is not None:
            return check.read()
        if spec.problem:
            return Outcome(status="failure", output=f"nomad: {spec.problem}")
        runs_in_alloc = spec.definition.type == "script" or spec.inside
        if not runs_in_alloc and not self._may_connect(check.place, spec.address, spec.port):
            return Outcome(
                status="failure",
                output=(
                    f"nomad: {spec.address}:{spec.port} does not belong to this allocation: declare the "
                    "port in the network block, or ask the operator to allow it (service_checks.allow)"
                ),
            )
        for _ in range(_PROBE_ATTEMPTS):
            counts = {pause: pause.count for pause in check.pauses()}
            outcome = await self._probes.run(spec, check.script())
            if outcome.status == "success":
                break
            # A frozen task cannot respond, which says nothing about its health.
            for pause in counts:
                await pause.until_over()
            if all(pause.count == count for pause, count in counts.items()):
                break
        return outcome

    def _record_outcome(self, check: Check, outcome: Outcome) -> None:
        before = check.record
        age_s = self._clock.monotonic() - check.began_s
        # The start period is over, possibly early because the check passed. That also ends an equal or shorter grace
        # period.
        counted_s = max(age_s, check.spec.start_period_s)
        check.record = after(check.spec, before, outcome, now_s=self._now_s(), age_s=counted_s)
        if check.is_resuming and outcome.status == "success":
            # An agent restart must not make a long-running task meet success_before_passing again.
            needed_s = check.spec.definition.success_before_passing * check.spec.interval_s
            if self._clock.monotonic() - check.started_s() >= needed_s:
                check.record = msgspec.structs.replace(check.record, status="success")
        check.has_passed |= outcome.status == "success"
        if not check.has_target():
            check.record = msgspec.structs.replace(check.record, bad=0)
        was_exhausted = bool(check.exhausted)
        check.exhausted = check.described() if fails_deployment(check.spec, check.record) else ""
        if must_restart(check.spec, check.record):
            check.has_passed = False
            check.began_s = self._clock.monotonic()
            check.record = first_record(check.spec, self._now_s())
            check.restart(f'healthcheck: check "{check.spec.definition.name}" unhealthy')
        is_persistent = check.record.status == "failure" and age_s >= STARTING_S
        worsened = (is_persistent and not check.failure_lasts) or (
            check.exhausted and not was_exhausted
        )
        if check.record.status != before.status or worsened:
            check.failure_lasts = is_persistent
            check.changed()

    def _now_s(self) -> int:
        return self._clock.now_ns() // SECOND
