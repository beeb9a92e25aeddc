"""Move one job between the clusters, and move it back if it fails here.

A variable in the destination records the order and the direction. Every step first checks whether it is
already done, so repeating the command resumes the move.
"""

import hashlib
import threading
from collections.abc import Callable
from datetime import UTC, datetime

from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.api_client.views import view
from nomadpy.jobspec.schedules.periodic import is_launched, launch_after
from nomadpy.migration.job_location import JobLocation
from nomadpy.migration.jobs import keeps_data
from nomadpy.migration.kinds import Setting
from nomadpy.migration.move_plan import MoveOptions, MovePlan, prepare
from nomadpy.migration.reading import Json, one_of
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND

POLL_S = 0.5
_FORWARD, _STARTED, _BACK = "forward", "started", "back"
_INCOMPLETE = "The move is incomplete. Run the command again to resume."


class _FailedError(Exception):
    """The job should run in the source again. The message says why."""


class Move:
    """Methods raise CliError. Progress goes to the destination client's listener."""

    def __init__(self, setting: Setting, options: MoveOptions, lock: CommandLock) -> None:
        self._setting = setting
        self._options = options
        self._lock = lock
        place = options.namespace, options.job_id
        self._source = JobLocation(setting.source, *place, "in the source")
        self._target = JobLocation(setting.target, *place, "here")
        # A variable's path allows fewer characters than a job ID.
        digest = hashlib.sha256(options.job_id.encode(errors="replace")).hexdigest()[:16]
        self._variable = f"nomad/jobs/~move-{digest}"
        self._query = {"namespace": options.namespace}
        self._record: dict[str, str] = {}

    def run(self, on_plan: Callable[[MovePlan], None]) -> bool:
        """Return False if the job went back to the source. on_plan: called before a new move starts or stops anything."""
        options, is_dry_run = self._options, self._setting.dry_run
        if not is_dry_run:
            subject = f'the move of job "{options.job_id}"'
            self._lock.hold(options.namespace, f"{self._variable}/lock", subject)
        stored = one_of(self._setting.target, f"/v1/var/{self._variable}", self._query)
        if stored:
            self._record = stored["Items"]
            self._report("Found an interrupted move" if is_dry_run else "Resuming the move")
        elif self._target.is_started() and not self._source.is_started():
            self._report(f'Job "{options.job_id}" already runs here, and not in the source')
            return True
        else:
            plan = prepare(self._setting, options, self._source)
            on_plan(plan)
            if not is_dry_run:
                self._begin(plan)
        if is_dry_run:
            return True
        try:
            return self._finish()
        except CliError as error:
            raise CliError(f"{error}\n{_INCOMPLETE}") from error
        except KeyboardInterrupt:
            self._setting.target.warn(_INCOMPLETE)
            raise

    def _begin(self, plan: MovePlan) -> None:
        job = plan.job
        may_overlap = (job.get("Periodic") or {}).get("ProhibitOverlap") is False
        awaits_runs = not may_overlap or keeps_data(job) or self._options.stop_first
        self._save(
            job=self._options.job_id,
            phase=_FORWARD,
            order="stop-first" if plan.stop_first_reason else "start-first",
            runs="await" if awaits_runs else "overlap",
            source_index=str(job["JobModifyIndex"]),
            began_ns=str(self._source.now_ns()),
        )

    def _finish(self) -> bool:
        if self._record["phase"] != _BACK:
            try:
                self._go_forward()
            except _FailedError as failure:
                self._save(phase=_BACK, reason=str(failure)[:1000])
        has_moved = self._record["phase"] != _BACK
        if not has_moved:
            self._report(f"Going back, because {self._record['reason']}")
            self._go_back()
        self._setting.target.delete(f"/v1/var/{self._variable}", self._query)
        place = "here" if has_moved else "in the source, and is stopped here"
        self._report(f'Job "{self._options.job_id}" runs {place}')
        return has_moved

    @property
    def _stops_first(self) -> bool:
        return self._record["order"] == "stop-first"

    def _go_forward(self) -> None:
        if self._stops_first:
            self._stop_source()
            if problem := self._await_end(self._source):
                raise _FailedError(problem)
        if self._record["phase"] == _FORWARD:
            self._start_here()
        self._await_health()
        if not self._stops_first:
            self._watch_overlap()
            self._stop_source()
        elif self._source.is_started():
            raise _FailedError("someone has started the job in the source again")

    def _go_back(self) -> None:
        if self._stops_first:
            self._stop(self._target)
            if not self._source.is_started() and (problem := self._await_end(self._target)):
                raise CliError(f"The job is stopped in both clusters, because {problem}.")
        if not self._source.is_started():
            self._pass_launches_of(self._target, self._source)
            self._lock.confirm()
            self._report("Starting the job in the source")
            self._source.restore()
        serves_here = not (self._stops_first or self._is_template()) and self._target.is_started()
        if serves_here and not self._wait(self._source.is_serving):
            raise CliError("The job is not healthy in the source either, so it runs in both.")
        self._stop(self._target)

    def _start_here(self) -> None:
        if not self._target.is_started():
            self._pass_launches_of(self._source, self._target)
            self._lock.confirm()
            self._report("Starting the job here")
            try:
                self._target.start()
            except ApiError as error:
                if error.is_temporary:
                    raise
                raise _FailedError(
                    f"this cluster rejected the job: {error.body.strip()}"
                ) from error
            self._warn_of_missed_launch()
        self._save(phase=_STARTED)

    def _stop_source(self) -> None:
        job = self._source.read()
        if job and not job["Stop"] and str(job["JobModifyIndex"]) != self._record["source_index"]:
            raise _FailedError("the job was changed or scaled in the source during the move")
        self._stop(self._source)

    def _stop(self, location: JobLocation) -> None:
        if location.is_started():
            self._lock.confirm()
            self._report(f"Stopping the job {location.label}")
            location.stop()

    def _await_end(self, location: JobLocation) -> str:
        """Wait until nothing of a stopped job runs. Returns the problem after the timeout, or ""."""

        def unfinished() -> list[str]:
            runs = location.unfinished_runs() if self._record["runs"] == "await" else []
            return [*location.unfinished_allocations(), *runs]

        if unfinished():
            self._report(f"Waiting for its tasks to exit {location.label}")
        if self._wait(lambda: not unfinished()):
            return ""
        return f"{', '.join(unfinished()[:5])} may still be running {location.label} after -timeout"

    def _schedule(self) -> Job | None:
        job = view(Job, {**(self._target.read() or {}), "Stop": False})
        return job if is_launched(job) else None

    def _pass_launches_of(self, stopped: JobLocation, starting: JobLocation) -> None:
        """Wait until the starting cluster's clock is past every launch that the stopped one may have made."""
        if (job := self._schedule()) is None:
            return
        last_ns = max(stopped.now_ns(), stopped.last_launch_ns())

        def has_passed() -> bool:
            next_ns = launch_after(job, starting.now_ns())
            return next_ns is None or next_ns > last_ns

        if not self._wait(has_passed):
            raise CliError(
                f"The clock {starting.label} is behind the one {stopped.label}, so a scheduled run "
                "could repeat. Synchronize the clocks."
            )

    def _warn_of_missed_launch(self) -> None:
        if (job := self._schedule()) is None:
            return
        after_ns = max(int(self._record["began_ns"]), self._source.last_launch_ns())
        missed_ns = launch_after(job, after_ns)
        if missed_ns is not None and missed_ns <= job.submit_time:
            when = datetime.fromtimestamp(missed_ns // SECOND, UTC)
            self._setting.target.warn(
                f"Warning: neither cluster launched the runs from {when:%Y-%m-%d %H:%M:%S} UTC until now. "
                "To make up for one, use `nomadpy job periodic force`."
            )

    def _is_template(self) -> bool:
        job = self._target.read() or {}
        return bool(job.get("Periodic") or job.get("ParameterizedJob"))

    def _await_health(self) -> None:
        if self._is_template():
            self._await_first_run()
            return
        self._report("Waiting for the job to become healthy here")
        if not self._wait(self._is_healthy):
            raise _FailedError(
                f"it did not become healthy within -timeout: {self._health().reason}"
            )

    def _await_first_run(self) -> None:
        """A schedule can only be judged by a run, so wait for one that is due soon."""
        job, timeout_ns = self._schedule(), int(self._options.timeout_s * SECOND)
        first_ns = launch_after(job, job.submit_time) if job else None
        if job is None or first_ns is None or first_ns > job.submit_time + timeout_ns // 2:
            self._report(
                "No run is due soon, so check its first run here with `nomadpy job status`"
            )
            return

        def has_succeeded() -> bool:
            run = self._health().last_run
            if run is None or run.create_index <= job.job_modify_index:
                return False
            if run.state == states.FAILED:
                raise _FailedError(f"its run failed here: {run.reason}")
            return True

        self._report("Waiting for its first run here")
        if not self._wait(has_succeeded):
            if (health := self._health()).state in (states.FAILING, states.BLOCKED):
                raise _FailedError(f"its first run is {health.state} here: {health.reason}")
            self._report("Its first run has not finished yet")

    def _watch_overlap(self) -> None:
        """Give load balancers time to find the new instances, and those time to fail under traffic."""
        if self._is_template() or not self._source.is_started():
            return
        self._report(f"Running the job in both clusters for {self._options.overlap_s:g}s")
        if self._wait(lambda: not self._is_healthy(), self._options.overlap_s):
            raise _FailedError(f"it did not stay healthy here: {self._health().reason}")

    def _health(self) -> states.JobHealth:
        return view(states.JobHealth, self._target.read("/health") or {"State": states.STOPPED})

    def _is_healthy(self) -> bool:
        """Raises _FailedError if waiting cannot help."""
        health = self._health()
        if health.reason == states.SCALED_TO_ZERO:
            return True
        if health.state in states.FINISHED:
            raise _FailedError(f"it has {health.state} here: {health.reason}".removesuffix(": "))
        job: Json = self._target.read() or {}
        deployment = self._target.read("/deployment") or {}
        if deployment.get("JobVersion") == job.get("Version") and deployment["Status"] == "failed":
            raise _FailedError(f"its deployment failed here: {health.reason}")
        return health.has_healthy_tasks

    def _wait(self, condition: Callable[[], bool], timeout_s: float | None = None) -> bool:
        """Return whether the condition became true in time."""
        wait_s = self._options.timeout_s if timeout_s is None else timeout_s
        deadline_s = SystemClock.monotonic() + wait_s
        while not condition():
            if SystemClock.monotonic() >= deadline_s:
                return False
            threading.Event().wait(POLL_S)
        return True

    def _save(self, **items: str) -> None:
        self._lock.confirm()
        self._record |= items
        path, body = f"/v1/var/{self._variable}", {"Items": self._record}
        self._setting.target.put(path, body, self._query, doing="recording the move")

    def _report(self, text: str) -> None:
        self._setting.target.report(one_line(text), "job", self._options.job_id)
