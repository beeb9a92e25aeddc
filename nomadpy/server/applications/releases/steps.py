"""Decide a release's next step. Pure.

A release is rolled out, verified and then watched. A failure in any of those phases can start a revert, which happens once.
If that returns to a release whose watch this one took over, the watch resumes, and can revert that release in turn.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.jobspec.migrations import migrations_of, without_instances
from nomadpy.jobspec.releases import copies_of, with_current_counts
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.history import DEPLOYED, FAILED, SUPERSEDED
from nomadpy.models.stacks.release import (
    WATCH_S,
    ReleaseFailure,
    ServiceRollout,
    StagedJob,
    StoredRelease,
)
from nomadpy.models.stacks.verdict import RECOVERY_S, HealthWatch, describe_health, restarts_of
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.disturbances import failed_proxy
from nomadpy.server.applications.releases.judging import STARTING_S, Evidence
from nomadpy.server.applications.releases.progress import (
    Observed,
    current_allocations,
    failed_deployment,
    is_replaced,
    is_serving,
    progress_of,
)
from nomadpy.server.applications.releases.reverting import plan_revert
from nomadpy.server.applications.releases.roles import workers_among

_OUTAGE_NOTE = (
    "The previous release began to fail in the same way during the update, so the cause is probably outside the stack. "
    "Errors will not revert this release."
)


class Step(NamedTuple):
    """The release's new value, the jobs to register with it, and the job versions that are no longer stable."""

    row: StoredRelease
    starts: Sequence[StagedJob] = ()
    withdrawn: Sequence[Job] = ()


def next_step(row: StoredRelease, observed: Observed) -> Step:
    """Return the next step, which has the same release if there is nothing to do yet."""
    release = row.release
    replaced = [step.job_id for step in release.steps if is_replaced(observed.state, release, step)]
    if replaced:
        return _give_way(row, replaced)
    # After a restore or a long outage, errors say nothing about the release.
    if release.phase == "watch" and observed.now_ns > release.watch_until + STARTING_S * SECOND:
        return Step(row.updated(phase="done"))
    if release.phase != "revert" and observed.evidence.failure:
        return fail(row, observed.evidence.failure, observed)
    if (informed := _with_findings(row, observed.evidence)) != row:
        return Step(informed)
    if release.phase == "verify":
        return _verify(row, observed)
    if release.phase == "watch":
        is_over = observed.now_ns >= release.watch_until and observed.evidence.is_conclusive
        return Step(row.updated(phase="done") if is_over else row)
    return _roll_out(row, observed)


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
    if release.failure and release.phase == "watch":
        return _fail_after_revert(row, release.failure, failure, observed)
    steps = (
        replace(step, state="failed") if step.job_id == failure.job_id else step
        for step in release.steps
    )
    row = replace(row, release=release.with_steps(tuple(steps)))
    if release.phase == "revert":
        note = f"The return to release {release.reverts_to} failed too. {failure.reason}."
        return Step(row.updated(phase="done", notes=(*release.notes, note)))
    row = row.updated(phase="done", status=FAILED, failure=failure)
    suspects = _suspects(row, failure, observed)
    if suspects.isdisjoint(row.fallback.digests):
        row = _with_shared_blame(row, suspects)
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


def _fail_after_revert(
    row: StoredRelease, first: ReleaseFailure, failure: ReleaseFailure, observed: Observed
) -> Step:
    """End a resumed watch. This release's changes are gone, so only an overlapped release can be to blame."""
    reason = f"{first.reason}. After the return to release {row.fallback.number}: {failure.reason}"
    row = row.updated(phase="done", failure=replace(failure, reason=reason))
    blamed = _with_shared_blame(row, _suspects(row, failure, observed))
    return Step(row) if blamed == row else _revert(blamed, observed)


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


def _suspects(row: StoredRelease, failure: ReleaseFailure, observed: Observed) -> set[str]:
    """Return the jobs whose changes could have caused a failure."""
    if failure.job_id:
        return {failure.job_id}
    if failure.cause != "requests":
        return set()
    jobs = [job for job, _ in _jobs(row, row.release.services, observed)]
    migrations = {step.job_id for step in row.release.services if step.is_migration}
    return {job.id for job in jobs} - workers_among(jobs) - migrations


def _with_shared_blame(row: StoredRelease, suspects: set[str]) -> StoredRelease:
    """Fall back past the overlapped release that last changed one of the suspects."""
    release = row.release
    for entry in reversed(row.overlapped or ()):
        if entry in row.shares_failure_with:
            continue
        if changed := ", ".join(sorted(suspects.intersection(entry.jobs))):
            note = f"Release {entry.number}, which changed {changed}, was still being watched, so it has failed too."
            return replace(row.updated(notes=(*release.notes, note)), fallback=entry.fallback)
    return row


def _with_findings(row: StoredRelease, evidence: Evidence) -> StoredRelease:
    """Record the trials' progress, and what the person who deploys should know."""
    notes = [*row.release.notes, *evidence.notes]
    if evidence.is_outage:
        notes.append(_OUTAGE_NOTE)
        baseline = replace(row.baseline, traffic={}, served_urls=(), steady_jobs=())
        row = replace(row.updated(checked_urls=()), baseline=baseline)
    if evidence.slowness and not row.slowness and row.release.status == DEPLOYED:
        notes.append(f"It is slower than the previous release: {evidence.slowness}.")
        row = replace(row, slowness=evidence.slowness)
    row = row.updated(notes=tuple(dict.fromkeys(notes)))
    return replace(row, trials={**row.trials, **evidence.trials})


def _give_way(row: StoredRelease, job_ids: list[str]) -> Step:
    """End a release whose jobs another command has changed, because a revert would undo that command's work."""
    release = row.release
    text = f"Another command changed {', '.join(job_ids)}"
    if release.phase in ("watch", "revert"):
        activity = "watching" if release.phase == "watch" else "reverting"
        note = f"{text}, so the cluster stopped {activity} this release."
        return Step(row.updated(phase="done", notes=(*release.notes, note)))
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
        # A revert past an overlapped release can be the second one, and must be listed after the first.
        notes = [*release.notes, *result] if row.shares_failure_with else [*result, *release.notes]
        if not _resumes_watch(row, observed.now_ns):
            return Step(row.updated(phase="done", notes=tuple(notes)))
        notes.append(f"The watch of release {release.reverts_to} resumed after that revert.")
        until_ns = observed.now_ns + WATCH_S * SECOND
        return Step(row.updated(phase="watch", notes=tuple(notes), watch_until=until_ns))
    restarts = {
        alloc.id: restarts_of(alloc)
        for step in release.services
        for alloc in observed.state.allocs_by_job(release.namespace, step.job_id)
        if restarts_of(alloc)
    }
    return Step(replace(row.updated(phase="verify"), restarts=restarts))


def _resumes_watch(row: StoredRelease, now_ns: int) -> bool:
    """Whether a revert has restored all of a release that has yet to pass its watch, or that may share the failure."""
    release = row.release
    reverted = {step.job_id for step in release.reverts}
    updated = {step.job_id for step in release.services if step.changed and step.index}
    fails_requests = release.failure is not None and release.failure.cause == "requests"
    is_unproven = any(
        entry.number == release.reverts_to and (fails_requests or entry.watch_until > now_ns)
        for entry in row.overlapped or ()
    )
    return is_unproven and updated <= reverted and row.has_evidence_to_watch


def _verify(row: StoredRelease, observed: Observed) -> Step:
    """Wait until all jobs are healthy together. A rollout says nothing about an unchanged job, or about later crashes."""
    release = row.release
    elapsed_s = (observed.now_ns - release.modify_time) / SECOND
    is_verified = observed.evidence.is_conclusive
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
        if verdict == "fails" and not observed.evidence.disturbance:
            return fail(row, _failure_of(job, describe_health(job.id, health), observed), observed)
        if verdict == "fails":
            reason = f"{describe_health(job.id, health)}, while {observed.evidence.disturbance}"
            failure = _failure_of(job, reason, observed)
            return Step(row.updated(phase="done", status=FAILED, failure=failure))
        # Its tasks are healthy, but they can neither find other services nor be reached by them.
        proxy_problem = failed_proxy(observed.state, job)
        if proxy_problem and elapsed_s > RECOVERY_S:
            reason = f'Job "{job.id}" is cut off from other services, because {proxy_problem}'
            failure = ReleaseFailure(cause="service", reason=reason)
            return Step(row.updated(phase="done", status=FAILED, failure=failure))
        is_verified = is_verified and verdict != "wait" and not proxy_problem
    if (
        observed.evidence.disturbance
        and not observed.evidence.is_conclusive
        and elapsed_s > RECOVERY_S
    ):
        reason = f"The stack's URLs returned server errors while {observed.evidence.disturbance}"
        failure = ReleaseFailure(cause="service", reason=reason)
        return Step(row.updated(phase="done", status=FAILED, failure=failure))
    if not is_verified:
        return Step(row)
    if not row.has_evidence_to_watch:
        return Step(row.updated(phase="done", status=DEPLOYED))
    until_ns = release.watch_until or observed.now_ns + WATCH_S * SECOND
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
