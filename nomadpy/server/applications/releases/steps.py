"""Decide a release's next step. Pure.

A release is rolled out, verified and then watched. A failure in any of those phases can start a revert, which happens once.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.jobspec.migrations import migrations_of, without_instances
from nomadpy.jobspec.releases import copies_of, with_current_counts
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.history import DEPLOYED, FAILED, SUPERSEDED
from nomadpy.models.stacks.observations import OBSERVATIONS_FORMAT
from nomadpy.models.stacks.release import (
    ReleaseFailure,
    ServiceRollout,
    StagedJob,
    StoredRelease,
    Verdict,
)
from nomadpy.models.stacks.verdict import RECOVERY_S, HealthWatch, describe_health, restarts_of
from nomadpy.models.stacks.watch import DOUBT_S, watch_s_of
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.observing.disturbances import disturbance, failed_proxy
from nomadpy.server.applications.releases.progress import (
    Observed,
    current_allocations,
    failed_deployment,
    is_replaced,
    is_serving,
    progress_of,
)
from nomadpy.server.applications.releases.reverting import plan_revert

_LATE_S = 300
"""How long after its latest end a watch gives up. After a restore or a long outage, errors say nothing about the release."""
_VERDICTS: dict[str, Verdict] = {DEPLOYED: "pass", FAILED: "fail", SUPERSEDED: "unknown"}


class Step(NamedTuple):
    """The release's new value, the jobs to register with it, and the job versions that are no longer stable."""

    row: StoredRelease
    starts: Sequence[StagedJob] = ()
    withdrawn: Sequence[Job] = ()


def next_step(row: StoredRelease, observed: Observed) -> Step:
    """Return the next step, which has the same release if there is nothing to do yet."""
    release, judgment = row.release, observed.judgment
    replaced = [step.job_id for step in release.steps if is_replaced(observed.state, release, step)]
    if replaced:
        return _give_way(row, replaced)
    if release.phase == "revert":
        return _roll_out(row, observed)
    if release.phase == "watch" and observed.now_ns > release.watch_until + _LATE_S * SECOND:
        return _end_unknown(row, "the cluster could not watch it in time")
    if (informed := _with_findings(row, observed)) != row:
        return Step(informed)
    # The rollout ends a release whose trial has failed, because its deployment has to fail first.
    if judgment.failure and all(trial.state != "failed" for trial in row.trials.values()):
        job = observed.state.job(release.namespace, judgment.failure.job_id)
        return fail(row, replace(judgment.failure, health=job and observed.health(job)), observed)
    if release.phase == "rollout":
        return _roll_out(row, observed)
    if release.phase == "verify":
        return _verify(row, observed)
    if judgment.verdict == "unknown" and judgment.doubt:
        return _end_unknown(row, judgment.doubt)
    return Step(row.updated(phase="done") if judgment.verdict else row)


def with_verdict(row: StoredRelease) -> StoredRelease:
    """Give a release that has just reached its result the verdict that its status implies, unless it has another."""
    release = row.release
    if release.verdict or release.phase not in ("revert", "done"):
        return row
    return row.updated(verdict=_VERDICTS[release.status])


def start_jobs(row: StoredRelease, observed: Observed) -> Step:
    """Start the waiting jobs whose turn it is."""
    release = row.release
    ready = {step.job_id for step in release.steps if step.state == "ready"}
    staged = dict(row.staged)
    steps: list[ServiceRollout] = []
    starts: list[StagedJob] = []
    for step in release.steps:
        is_next = step.state == "waiting" and ready.issuperset(step.after)
        if (
            is_next
            and not _down_peers(row, step, observed)
            and not _is_migrating(row, step, observed)
        ):
            steps.append(replace(step, state="started"))
            starts.append(_with_later_scaling(staged.pop(step.job_id), step, observed))
        else:
            steps.append(step)
    starts += _dependents(row, {start.job.id for start in starts}, observed)
    return Step(replace(row, release=release.with_steps(tuple(steps)), staged=staged), starts)


def fail(row: StoredRelease, failure: ReleaseFailure, observed: Observed) -> Step:
    """End a release, and begin to revert it if it is to blame."""
    release = row.release
    steps = (
        replace(step, state="failed") if step.job_id == failure.job_id else step
        for step in release.steps
    )
    row = replace(row, release=release.with_steps(tuple(steps)))
    if release.phase == "revert":
        note = f"The return to release {release.reverts_to} failed too. {failure.reason}."
        return Step(row.updated(phase="done", notes=(*release.notes, note)))
    row = row.updated(phase="done", status=FAILED, failure=failure)
    is_own_change = failure.job_id in row.fallback.digests and not row.was_deployed
    if not (is_own_change or row.blames_own_changes):
        return Step(_with_kept_changes_noted(row, failure))
    return _revert(row, observed)


def _with_kept_changes_noted(row: StoredRelease, failure: ReleaseFailure) -> StoredRelease:
    """Explain why the updated jobs stay, if the release has failed because of a job that it did not change."""
    digests = row.fallback.digests
    kept = [step.job_id for step in row.release.services if step.index and step.job_id in digests]
    if not (kept and failure.job_id) or failure.job_id in digests:
        return row
    note = (
        f'The release was not reverted, because it did not change "{failure.job_id}". '
        f"These jobs stay on the new version: {', '.join(kept)}."
    )
    return row.updated(notes=(*row.release.notes, note))


def _revert(row: StoredRelease, observed: Observed) -> Step:
    row = plan_revert(row, observed.state, observed.read_variable)
    if row.release.phase != "revert":
        return Step(row)
    # Otherwise, a job whose revert fails would revert itself again, to the version that failed first.
    withdrawn = [
        version
        for job, step in _jobs(row, row.release.reverts, observed)
        if step.changed
        for version in copies_of(job, observed.state.job_versions(job.namespace, job.id))
        if version.stable
    ]
    return Step(row, withdrawn=withdrawn)


def _with_findings(row: StoredRelease, observed: Observed) -> StoredRelease:
    """Record the trials' progress, and what the person who deploys should know."""
    judgment = observed.judgment
    notes = [*row.release.notes, *judgment.notes]
    if judgment.slowness:
        notes.append(f"It is slower than the previous release: {judgment.slowness}.")
    row = row.updated(notes=tuple(dict.fromkeys(notes)))
    if row.release.phase == "watch" and observed.state.log_format() >= OBSERVATIONS_FORMAT:
        # The first description stays, because the counts in it change with every observation.
        row = row.updated(doubt=(row.release.doubt or judgment.doubt) if judgment.doubt else UNSET)
    failed = {job_id: trial for job_id, trial in row.trials.items() if trial.state == "failed"}
    trials = {**row.trials, **judgment.trials, **failed}
    return replace(row, trials=trials, slowness=judgment.slowness or "")


def _end_unknown(row: StoredRelease, reason: str) -> Step:
    note = f"It stays, but it has not passed, because {reason}."
    return Step(row.updated(phase="done", verdict="unknown", notes=(*row.release.notes, note)))


def _give_way(row: StoredRelease, job_ids: list[str]) -> Step:
    """End a release whose jobs another command has changed, because a revert would undo that command's work."""
    release = row.release
    text = f"Another command changed {', '.join(job_ids)}"
    if release.phase in ("watch", "revert"):
        activity = "watching" if release.phase == "watch" else "reverting"
        note = f"{text}, so the cluster stopped {activity} this release."
        verdict = release.verdict or ("fail" if release.failure else "unknown")
        return Step(row.updated(phase="done", verdict=verdict, notes=(*release.notes, note)))
    failure = ReleaseFailure(cause="replaced", reason=f"{text} during this deployment")
    return Step(row.updated(phase="done", status=SUPERSEDED, failure=failure))


def _roll_out(row: StoredRelease, observed: Observed) -> Step:
    release = row.release
    steps = {step.job_id: step for step in release.steps}
    for job, step in _jobs(row, release.steps, observed):
        if step.state != "started":
            continue
        # A migration that fails, or is about to be skipped, speaks for the jobs that wait for it.
        if any(steps[job_id].state != "ready" for job_id in migrations_of(job) if job_id in steps):
            continue
        trial = row.trials.get(job.id) if release.phase == "rollout" else None
        if trial and trial.state == "failed":
            # Its deployment fails first, or the new instances of a job that stays would be promoted after all.
            if _is_deploying(observed, job, step):
                continue
            failure = ReleaseFailure(cause="requests", reason=trial.reason, job_id=job.id)
            return fail(row, failure, observed)
        progress = progress_of(release, step, observed)
        if progress.state == "failed":
            if step.is_migration and release.rollback_to and not step.skipped:
                return _skip_migration(row, job, progress.reason, observed)
            reason = f'Job "{job.id}" has failed: {progress.reason}'
            return fail(row, _failure_of(job, reason, observed), observed)
        steps[job.id] = replace(step, state=progress.state)
    advanced = replace(row, release=release.with_steps(tuple(steps.values())))
    states = {step.state for step in steps.values()}
    if states <= {"ready"}:
        return _finish_rollout(advanced, observed)
    result = start_jobs(advanced, observed)
    is_stalled = result.row == row and "started" not in states
    if is_stalled and observed.now_ns > release.modify_time + RECOVERY_S * SECOND:
        step = next(step for step in steps.values() if step.state == "waiting")
        if down := _down_peers(row, step, observed):
            reason = f'Job "{step.job_id}" was not updated, because its peer "{down[0]}" is down'
            return fail(row, ReleaseFailure(cause="service", reason=reason), observed)
    return result


def _is_deploying(observed: Observed, job: Job, step: ServiceRollout) -> bool:
    """Whether the deployment of a step's own version is running."""
    deployment = observed.state.latest_deployment(job.namespace, job.id)
    if deployment is None or deployment.job_spec_modify_index != step.job_modify_index:
        return False
    return deployment.status == "running"


def _skip_migration(row: StoredRelease, job: Job, reason: str, observed: Observed) -> Step:
    """An old migration tool may reject the newer schema, which must not keep the old services from returning."""
    steps = tuple(
        replace(step, skipped=True) if step.job_id == job.id else step for step in row.release.steps
    )
    note = f'The rollback skipped "{job.id}", which failed ({reason}). The schema stays as it is.'
    submission = observed.state.job_submission(job.namespace, job.id, job.version)
    return Step(
        row.updated(services=steps, notes=(*row.release.notes, note)),
        [
            StagedJob(job=without_instances(job), submission=submission),
            *_dependents(row, {job.id}, observed),
        ],
    )


def _dependents(row: StoredRelease, migrations: set[str], observed: Observed) -> list[StagedJob]:
    """Return the started jobs that need these migrations. Registering one again retries an evaluation that has failed."""
    return [
        StagedJob(job=job)
        for job, step in _jobs(row, row.release.steps, observed)
        if step.state == "started" and step.index and not migrations.isdisjoint(migrations_of(job))
    ]


def _finish_rollout(row: StoredRelease, observed: Observed) -> Step:
    release = row.release
    if release.phase == "revert":
        names = ", ".join(step.job_id for step in release.reverts if not step.skipped)
        result = [f"The cluster returned {names} to release {release.reverts_to}."] if names else []
        return Step(row.updated(phase="done", notes=(*result, *release.notes)))
    restarts = {
        alloc.id: restarts_of(alloc)
        for step in release.services
        for alloc in observed.state.allocs_by_job(release.namespace, step.job_id)
        if restarts_of(alloc)
    }
    return Step(replace(row.updated(phase="verify"), restarts=restarts))


def _verify(row: StoredRelease, observed: Observed) -> Step:
    """Wait until all jobs are healthy together. A rollout says nothing about an unchanged job, or about later crashes."""
    release = row.release
    elapsed_s = (observed.now_ns - release.modify_time) / SECOND
    judgment = observed.judgment
    is_verified = observed.is_reported and bool(judgment.verdict or not judgment.doubt)
    for job, step in _jobs(row, release.services, observed):
        # A periodic job has no evaluation, and its health is that of an earlier version's run.
        if not step.eval_id:
            continue
        # Scaling starts another deployment, which can still revert the job.
        if failed_deployment(observed.state, job, step):
            reason = f'Job "{job.id}" has failed: {progress_of(release, step, observed).reason}'
            return fail(row, _failure_of(job, reason, observed), observed)
        allocs = observed.state.allocs_by_job(job.namespace, job.id)
        restarts = {alloc.id: row.restarts.get(alloc.id, 0) for alloc in allocs}
        health = observed.health(job)
        verdict = HealthWatch(step.index, restarts).observe(health, allocs, elapsed_s)
        if verdict == "fails":
            reason = describe_health(job.id, health)
            if not (trouble := disturbance(row, observed.state, observed.now_ns)):
                return fail(row, _failure_of(job, reason, observed), observed)
            failure = _failure_of(job, f"{reason}, while {trouble}", observed)
            return Step(row.updated(phase="done", status=FAILED, failure=failure))
        # Its tasks are healthy, but they can neither find other services nor be reached by them.
        proxy_problem = failed_proxy(observed.state, job)
        if proxy_problem and elapsed_s > RECOVERY_S:
            reason = f'Job "{job.id}" is cut off from other services, because {proxy_problem}'
            failure = ReleaseFailure(cause="service", reason=reason)
            return Step(row.updated(phase="done", status=FAILED, failure=failure))
        is_verified = is_verified and verdict != "wait" and not proxy_problem
    if not is_verified:
        return Step(row)
    if not row.has_evidence_to_watch:
        return Step(row.updated(phase="done", status=DEPLOYED))
    watch_s = watch_s_of(stack_jobs(observed.state, release.namespace, release.stack))
    until_ns = observed.now_ns + (watch_s + DOUBT_S) * SECOND
    return Step(row.updated(phase="watch", status=DEPLOYED, watch_until=until_ns))


def _failure_of(job: Job, reason: str, observed: Observed) -> ReleaseFailure:
    return ReleaseFailure(
        cause="service", reason=reason, job_id=job.id, health=observed.health(job)
    )


def _jobs(
    row: StoredRelease, steps: Sequence[ServiceRollout], observed: Observed
) -> list[tuple[Job, ServiceRollout]]:
    pairs = ((observed.state.job(row.release.namespace, step.job_id), step) for step in steps)
    return [(job, step) for job, step in pairs if job]


def _down_peers(row: StoredRelease, step: ServiceRollout, observed: Observed) -> list[str]:
    namespace = row.release.namespace
    return [peer for peer in step.peers if not is_serving(observed.state, namespace, peer)]


def _is_migrating(row: StoredRelease, step: ServiceRollout, observed: Observed) -> bool:
    """A revert never interrupts a migration's first attempt."""
    job = observed.state.job(row.release.namespace, step.job_id)
    if job is None or not (step.is_migration and step.skipped):
        return False
    return any(
        alloc.client_status in ("pending", "running") and not restarts_of(alloc)
        for alloc in current_allocations(observed.state, job)
    )


def _with_later_scaling(staged: StagedJob, step: ServiceRollout, observed: Observed) -> StagedJob:
    current = observed.state.job(staged.job.namespace, step.job_id)
    if current is None or current.job_modify_index == step.job_modify_index or step.skipped:
        return staged
    return replace(staged, job=with_current_counts(staged.job, current)[0])
