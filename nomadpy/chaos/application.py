"""The deployed application as a run sees it: its faults, its health and its logs."""

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from nomadpy.api_client import faults
from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.chaos.experiment.guardian import FaultEvent
from nomadpy.chaos.experiment.outcome import Observation
from nomadpy.chaos.health import HealthWatch
from nomadpy.chaos.plan import DEPLOY, PlannedFault
from nomadpy.chaos.probes import Probes
from nomadpy.chaos.services import Service, Services, allocations, is_running
from nomadpy.faults.schedule import Step
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.faults import KILLING_KINDS, POWER_CUT, SYNC, FaultEffect, ServiceFaultSpec
from nomadpy.models.jobs.request_grace import before_signal_ns
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.jobs import job_tasks

LogTail = Callable[[Client, str, str], list[str]]
"""Returns the last log lines of an allocation's task, with a heading."""
SILENCE_S = 120.0
"""Alerts are held back for this long at a time, so that they resume even if this process is killed."""
_POLL_S = 0.5
_READ_S = 5.0
_REQUEST_S = 60.0
_STOP_S = 300.0
_MAX_LOGS = 3
_CLOCK = SystemClock()


class DeployedApplication:
    """Implements `run.Application`. Each thread gets its own connection."""

    def __init__(self, services: Services, log_tail: LogTail, recovery_timeout_s: float) -> None:
        self.services, self.health = services, HealthWatch(services)
        self.faults: dict[str, PlannedFault] = {}
        self.probes: Probes | None = None
        self._log_tail, self._recovery_timeout_s = log_tail, recovery_timeout_s
        self._observer = Client(services.client.settings, answer_s=_READ_S)
        self._renewal_s = float("inf")
        self._lasting: set[tuple[str, float]] = set()
        """The names and lengths of the steps whose killed tasks stay down."""

    def check(self, name: str, for_s: float) -> None:
        """Raise CliError if a fault would be rejected."""
        spec = replace(self.faults[name].spec, duration=round(for_s * SECOND))
        # Replacing an allocation needs the same permission and targets as killing it.
        faults.check(
            self.services.client, replace(spec, fault="kill") if spec.fault == DEPLOY else spec
        )

    def honor_durations(self, steps: Sequence[Step]) -> list[str]:
        """Keep tasks down for the durations in a schedule. Return notes about those that are ignored. Raises CliError."""
        notes: list[str] = []
        for step in steps:
            fault, for_s = self.faults.get(step.nemesis), step.end_s - step.start_s
            if fault is None or step.length != "given":
                continue
            if fault.spec.fault == DEPLOY:
                notes.append(f"{step.nemesis} ignores its duration, and lasts until it is done.")
            elif fault.spec.fault in KILLING_KINDS:
                spec = replace(fault.spec, duration=round(for_s * SECOND))
                if faults.held_down(self.services.client, spec, notes.append).stays_down:
                    self._lasting.add((step.nemesis, for_s))
        return list(dict.fromkeys(notes))

    def sync_volumes(self) -> None:
        """Make a preview's own setup durable, as it long since is in production, so that a power cut tests only the run's writes."""
        client = self.services.client
        for job_id in {f.spec.job for f in self.faults.values() if f.spec.fault == POWER_CUT}:
            try:
                faults.start(client, ServiceFaultSpec(fault=SYNC, job=job_id))
            except ApiError as error:
                client.warn(f"{error}\nThe power cut may also discard the preview's own setup.")

    @contextlib.contextmanager
    def expecting_failures(self) -> Iterator[None]:
        """Hold back the services' alerts and volume failovers during the block, and shortly after it."""
        client = self.services.client
        try:
            self._silence(client)
        except CliError as error:
            client.warn(f"{error}\nThe test may trigger alerts.")
        with contextlib.closing(self._observer):
            yield

    def observe(self) -> Observation:
        """See `run.Application`."""
        try:
            if self.probes:
                self.probes.refresh(self._observer)
            if _CLOCK.monotonic() > self._renewal_s:
                self._silence(self._observer)
            return self.health.observe(self._observer)
        except CliError as error:
            return Observation(error=str(error))

    def logs(self, service: str) -> list[str]:
        """See `run.Application`."""
        with self._connection(_READ_S) as client:
            tested = self.services.by_name[service]
            try:
                allocs = allocations(client, tested)
            except CliError as error:
                return [f"Cannot show the logs of {service}: {error}"]
            current = [alloc for alloc in allocs if alloc.desired_status == "run"]
            tasks = [(a.id, task) for a in current or allocs for task in a.task_states or ()]
            return [line for pair in tasks[:_MAX_LOGS] for line in self._log_tail(client, *pair)]

    def running_tasks(self) -> list[tuple[str, str]]:
        """Return the allocation ID and name of each running task. Raises CliError."""
        return [
            (alloc.id, task)
            for service in self.services.by_name.values()
            for alloc in filter(is_running, allocations(self.services.client, service))
            for task in alloc.task_states or ()
        ]

    def repair(self, names: Sequence[str], halt: threading.Event) -> str:
        """See `run.Settings`."""
        with self._connection(_REQUEST_S) as client:
            try:
                for name in names:
                    _replace_all(client, self.services.by_name[name], halt)
            except CliError as error:
                return str(error)
        return ""

    def inject(
        self, name: str, for_s: float, halt: threading.Event, report: Callable[[FaultEvent], object]
    ) -> None:
        """See `run.Application`."""
        fault = self.faults[name]
        began = FaultEvent(name=name, event="began", at=_CLOCK.monotonic())
        with self._connection(_REQUEST_S) as client:
            try:
                if fault.spec.fault == DEPLOY:
                    effect = self._replace(client, fault, halt, lambda: report(began))
                    report(replace(began, event="ended", at=_CLOCK.monotonic(), effect=str(effect)))
                    return
                stays_down = (name, for_s) in self._lasting
                spec = replace(fault.spec, duration=round(for_s * SECOND), stays_down=stays_down)
                started = faults.start(client, spec)
            except CliError as error:
                is_definite = fault.spec.fault == DEPLOY or error.is_rejection
                report(replace(began, event="missed", text=str(error)))
                report(
                    replace(began, event="ended" if is_definite else "stuck", at=_CLOCK.monotonic())
                )
                return
            report(began)
            if stays_down and not started.stays_down:
                client.warn(f"{name} ignores its duration, because the servers need an upgrade.")
            if not started.ended:
                halt.wait(for_s)
            ended = replace(began, event="ended", at=_CLOCK.monotonic())
            try:
                final = faults.stop(client, started.id)
            except CliError as error:
                report(
                    replace(
                        ended, event="stuck", text=f"{error}. The nodes undo it on their own timers"
                    )
                )
            else:
                report(replace(ended, effect=str(final.effect), text="; ".join(final.errors)))

    def _replace(
        self,
        client: Client,
        fault: PlannedFault,
        halt: threading.Event,
        on_start: Callable[[], object],
    ) -> FaultEffect:
        """Replace one replica at a time, and stop at the first whose replacement does not work. No release is created."""
        replica, count = fault.spec.replica, 0
        running = list(filter(is_running, allocations(client, fault.service)))
        for alloc in running:
            is_named = alloc.name.endswith(f"[{replica}]") or (
                len(replica) >= 8 and alloc.id.startswith(replica)
            )
            if replica and not is_named:
                continue
            client.put(f"/v1/allocation/{alloc.id}/stop", doing="stopping the allocation")
            count += 1
            if count == 1:
                on_start()
            if not self._await_replacement(client, fault, alloc, len(running), halt):
                break
        return FaultEffect(count=count, unit="replicas replaced")

    def _await_replacement(
        self,
        client: Client,
        fault: PlannedFault,
        old: AllocationListStub,
        count: int,
        halt: threading.Event,
    ) -> bool:
        job = fault.service.job
        grace_ns = max(
            before_signal_ns(group) + task.shutdown_delay + task.kill_timeout
            for group, task in job_tasks(job)
        )
        deadline_s = _CLOCK.monotonic() + grace_ns / SECOND + self._recovery_timeout_s
        # A system job is placed again only by an evaluation that follows the stop.
        needs_evaluation = job.type == "system"
        while not halt.wait(_POLL_S) and _CLOCK.monotonic() < deadline_s:
            allocs = allocations(client, fault.service)
            if any(a.id == old.id and a.client_status not in CLIENT_TERMINAL for a in allocs):
                continue
            if needs_evaluation:
                path, needs_evaluation = f"/v1/job/{escaped(job.id)}/evaluate", False
                client.put(path, {"JobID": job.id}, doing="evaluating the job")
            if sum(map(is_running, allocs)) >= count and self.health.is_working(
                client, fault.service
            ):
                return True
        return False

    def _silence(self, client: Client) -> None:
        jobs = [service.job.id for service in self.services.by_name.values()]
        faults.expect_failures(client, jobs, SILENCE_S)
        self._renewal_s = _CLOCK.monotonic() + SILENCE_S / 2

    def _connection(self, timeout_s: float) -> contextlib.closing[Client]:
        return contextlib.closing(Client(self.services.client.settings, answer_s=timeout_s))


def _replace_all(client: Client, service: Service, halt: threading.Event) -> None:
    """Stop a service's allocations, and have them and any failed ones replaced. Raises CliError."""

    def live_ids() -> set[str]:
        return {
            a.id for a in allocations(client, service) if a.client_status not in CLIENT_TERMINAL
        }

    old_ids = live_ids()
    for alloc_id in old_ids:
        client.put(f"/v1/allocation/{alloc_id}/stop", doing="stopping the allocation")
    deadline_s = _CLOCK.monotonic() + _STOP_S
    while not halt.wait(_POLL_S) and old_ids & live_ids():
        if _CLOCK.monotonic() > deadline_s:
            raise CliError(f"{service.name} did not stop within {_STOP_S:g}s")
    body = {"JobID": service.job.id, "EvalOptions": {"ForceReschedule": True}}
    client.put(f"/v1/job/{escaped(service.job.id)}/evaluate", body, doing="evaluating the job")
