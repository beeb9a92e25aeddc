"""Show a release's progress until the leader has decided its result. This module decides nothing. Functions raise CliError."""

from collections.abc import Sequence

from nomadpy.api_client.routes.releases import watch_release
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.health import UNHEALTHY
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.stacks.release import ServiceRollout, StackRelease
from nomadpy.models.stacks.verdict import RECOVERY_S, describe_health
from nomadpy.models.stacks.watch import DOUBT_S
from nomadpy.models.statuses import NOT_PLACED
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.data_changes import unsaved_data
from nomadpy.stacks.operations.status import without_job_versions
from nomadpy.stacks.releases.monitoring import (
    RolloutMonitor,
    deciding_evaluation,
    health_reads,
    job_health,
    watch_job,
)

_QUIET_S = 0.9
"""An unchanged stack has its result sooner, so it costs no requests for details."""


class ReleaseFollower:
    """Follows one release."""

    def __init__(self, rollout: RolloutMonitor, jobs: Sequence[JobText], release_id: str) -> None:
        self._rollout = rollout
        self._client = rollout.client
        self._jobs = {job.id: job for job in jobs}
        self._namespace = jobs[0].namespace
        self._release_id = release_id
        self._monitored: dict[str, int | None] = {}
        self._reported: set[str] = set()
        self._has_explained = False
        self._has_seen_watch = False
        self._doubt: str | None = None

    def follow(self) -> int:
        """Return 0 if the release is deployed, 1 once it has failed and any revert has ended, or NOT_PLACED."""
        began_s = SystemClock.monotonic()
        previous = None
        for release in watch_release(self._client, self._namespace, self._release_id):
            self._explain_failure(release)
            if self._can_leave(release):
                break
            if release == previous:
                self._rollout.pause(
                    "scaling" if release.is_scaling else f"release {release.number}"
                )
                self._explain_wait(release)
            previous = release
            is_slow = SystemClock.monotonic() > began_s + _QUIET_S
            if is_slow and self._monitor_next(release) == NOT_PLACED:
                return 1 if release.failure else NOT_PLACED
        for note in release.notes:
            self._client.report(one_line(note))
        if release.failure:
            return 1
        self._report_lesser_problems(release)
        return 0

    def _can_leave(self, release: StackRelease) -> bool:
        mode = self._rollout.watch_mode
        if release.phase == "done":
            return True
        self._has_seen_watch |= release.phase == "watch"
        if release.phase == "watch":
            return mode == "none"
        # The verdict is final, and the cluster finishes the revert.
        return bool(release.failure) and mode == "until verdict" and self._has_seen_watch

    def _monitor_next(self, release: StackRelease) -> int | None:
        for step in release.steps:
            if step.state == "started" and step.eval_id and step.eval_id not in self._monitored:
                return self._monitor(step, is_quiet=bool(release.failure))
        return None

    def _monitor(self, step: ServiceRollout, *, is_quiet: bool = False) -> int | None:
        """Show a job's deployment, or why it cannot be placed, unless it is still waiting for its dependencies."""
        job = self._job(step.job_id)
        response = JobRegisterResponse(
            eval_id=step.eval_id,
            eval_create_index=step.index,
            job_modify_index=step.job_modify_index,
        )
        rows = next(watch_job(self._client, Evaluation, job, "evaluations"))
        evaluation, waiting = deciding_evaluation(job, rows, response)
        if evaluation is None:
            if waiting and step.changed:
                self._report_once(waiting, job.id)
            return None
        has_news = evaluation.failed_tg_allocs or (evaluation.deployment_id and not is_quiet)
        status = self._rollout.monitor(evaluation, response) if has_news else None
        self._monitored[step.eval_id] = status
        return status

    def _explain_failure(self, release: StackRelease) -> None:
        if (failure := release.failure) is None or self._has_explained:
            return
        self._has_explained = True
        step = next((step for step in release.services if step.job_id == failure.job_id), None)
        if step and step.changed and step.eval_id and step.eval_id not in self._monitored:
            self._monitor(step)
        is_shown = step is not None and self._monitored.get(step.eval_id)
        if failure.health and failure.health.state in UNHEALTHY and not is_shown:
            self._rollout.explain(self._job(failure.job_id), failure.health)
        subject = "Scaling" if release.is_scaling else "The release"
        self._client.warn(one_line(f"{subject} failed. {without_job_versions(failure.reason)}."))
        if failure.cause == "requests" and not release.rollback_to:
            self._client.report("If these errors are intended, deploy with `up -ignore-requests`.")
        if waiting := [step.job_id for step in release.services if step.state == "waiting"]:
            self._client.report(one_line(f"These jobs were not updated: {', '.join(waiting)}."))
        if release.phase == "revert":
            self._client.report(f"Returning to release {release.reverts_to}.")

    def _explain_wait(self, release: StackRelease) -> None:
        if release.phase == "watch" and "watch" not in self._reported:
            self._reported.add("watch")
            seconds = round((release.watch_until - release.modify_time) / SECOND) - DOUBT_S
            self._client.report(
                f"Watching the release for {seconds}s, or longer if anything is suspicious.", "step"
            )
        elif release.phase == "watch" and (doubt := release.doubt or None) != self._doubt:
            self._doubt = doubt
            text = f"The watch continues, because {doubt}." if doubt else "Watching the release."
            self._client.report(one_line(text), "step")
        elif release.phase == "revert" and "revert" not in self._reported:
            self._reported.add("revert")
            self._client.report("Waiting for the revert to finish.", "step")
        elif release.phase == "verify" and "verify" not in self._reported:
            self._reported.add("verify")
            problems = self._problems(release)
            for text in problems.values():
                self._client.report(f"{text}. Waiting up to {RECOVERY_S}s for it to recover.")
            if not problems and not release.is_scaling:
                self._client.report(
                    "Checking that the services stay up and their URLs still work.", "step"
                )

    def _report_lesser_problems(self, release: StackRelease) -> None:
        jobs = [self._job(step.job_id) for step in release.services if step.eval_id]
        with self._client.read_ahead(read for job in jobs for read in health_reads(job)):
            for job in jobs:
                allocs = next(watch_job(self._client, AllocationListStub, job, "allocations"))
                for note in unsaved_data(allocs):
                    self._client.warn(one_line(f"{job.id}: {note}"))
            for job_id, text in self._problems(release).items():
                self._client.report(text, "job", job_id)

    def _problems(self, release: StackRelease) -> dict[str, str]:
        return {
            step.job_id: one_line(describe_health(step.job_id, health))
            for step in release.services
            if step.eval_id and (health := job_health(self._client, self._job(step.job_id)))
            if health.state in UNHEALTHY and not health.has_healthy_tasks
        }

    def _job(self, job_id: str) -> JobText:
        return self._jobs.get(job_id) or JobText(job_id, self._namespace, "", {})

    def _report_once(self, text: str, job_id: str = "") -> None:
        if text not in self._reported:
            self._reported.add(text)
            self._client.report(text, "job" if job_id else "info", job_id)
