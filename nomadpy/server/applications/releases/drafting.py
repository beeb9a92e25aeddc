"""Turn admitted jobs into a release: its order, its number, and the release to fall back to. Pure."""

from collections.abc import Mapping

from msgspec.structs import replace

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.migrations import migrations_of, without_instances
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.calls import ReleaseSubmit
from nomadpy.models.stacks.history import (
    DEPLOYED,
    FAILED,
    SUBMITTED,
    SUPERSEDED,
    JobRelease,
    Release,
    ReleaseList,
    abandon_after,
    add_release,
    add_remark,
    job_digest,
    job_document,
)
from nomadpy.models.stacks.release import (
    Fallback,
    ServiceRollout,
    StackRelease,
    StagedJob,
    StoredRelease,
)
from nomadpy.server.applications.releases.ordering import one_at_a_time
from nomadpy.server.applications.releases.progress import runs_other_version
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.jobs import same_spec


def draft(
    release: StackRelease, request: ReleaseSubmit, staged: dict[str, StagedJob], state: Snapshot
) -> StoredRelease:
    """Return a release whose jobs are all waiting."""
    jobs = {job_id: entry.job for job_id, entry in staged.items()}
    current = {job.id: job for job in stack_jobs(state, release.namespace, release.stack)}
    # A rollback has only the jobs that differ, but the others need their migrations too.
    dependents = current | jobs if request.rollback_to else jobs
    migrations = {job_id for job in dependents.values() for job_id in migrations_of(job)}
    steps = [_step(job, state, is_migration=job.id in migrations) for job in jobs.values()]
    if request.rollback_to and not request.run_migrations:
        # The old version of a migration could drop the newer columns, along with their data.
        steps = [replace(step, skipped=step.is_migration) for step in steps]
        staged = staged | {
            step.job_id: replace(staged[step.job_id], job=without_instances(jobs[step.job_id]))
            for step in steps
            if step.skipped
        }
    if request.rollback_to:
        # A migration that stays as it is can still hold up the rollback, if it has failed.
        unchanged = [
            current[job_id] for job_id in sorted(migrations - jobs.keys()) if job_id in current
        ]
        watched = [
            replace(_step(job, state, is_migration=True), state="started") for job in unchanged
        ]
        steps = [*watched, *steps]
    services = one_at_a_time(steps, request.update_groups, state, release.namespace)
    return StoredRelease(
        release=replace(release, services=services),
        staged=staged,
        update_groups=request.update_groups,
    )


def numbered(
    row: StoredRelease,
    history: ReleaseList,
    previous: StoredRelease | None,
    state: Snapshot,
    *,
    promoted_from: str = "",
) -> StoredRelease:
    """Add a release to `history`, and return it with its number and its fallback."""
    release = row.release
    jobs = {job.id: job for job in stack_jobs(state, release.namespace, release.stack)}
    if jobs and row.staged and not history.releases:
        # Jobs that were registered without a release are still something to return to.
        time_ns = max(job.submit_time for job in jobs.values())
        add_release(history, list(map(job_document, jobs.values())), time_ns, "already deployed")
    _close_open_entries(history, previous, state, release.namespace)
    for job_id, staged in row.staged.items():
        if job_id not in jobs or not same_spec(jobs[job_id], staged.job):
            # This is a lower bound until the release's result records the real index.
            jobs[job_id] = replace(staged.job, job_modify_index=state.index + 1)
    abandon_after(history, release.rollback_to)
    description = f"rollback to {release.rollback_to}" if release.rollback_to else ""
    if promoted_from:
        description = f"promoted from {promoted_from}"
    changed = [step.job_id for step in release.services if step.changed]
    follows_failure = any(entry.status == FAILED for entry in history.releases[-1:])
    # Deploying a reverted release again changes what runs, so it gets a line of its own.
    add_release(
        history,
        list(map(job_document, jobs.values())),
        release.submit_time,
        description,
        may_repeat=follows_failure and bool(changed),
        changed=changed if follows_failure else None,
    )
    entry = history.releases[-1]
    if promoted_from:
        # A promotion that changes no job has no entry of its own.
        add_remark(entry, description)
    good = releases.passed(state, release.namespace, release.stack, history)
    was_deployed = entry in good
    if not was_deployed:
        entry.status = SUBMITTED
    row = replace(
        row.updated(number=entry.number, history_time=entry.time_ns), was_deployed=was_deployed
    )
    if previous and previous.release.history_time == entry.time_ns and not changed:
        # Running `up` again changes neither who made the release, nor what it falls back to.
        row = row.updated(origin=previous.release.origin)
        if previous.release.phase != "done" or previous.release.rollback_to:
            return replace(row, fallback=previous.fallback)
    if was_deployed or release.rollback_to:
        return row
    return replace(row, fallback=_fallback(release, good[-1], jobs, state) if good else Fallback())


def _step(job: Job, state: Snapshot, *, is_migration: bool) -> ServiceRollout:
    current = state.job(job.namespace, job.id)
    digest = job_digest(job)
    is_changed = (
        current is None
        or job_digest(current) != digest
        or (current.stop and job.type not in BATCH_TYPES)
        or runs_other_version(state, current)
    )
    return ServiceRollout(
        job_id=job.id,
        digest=digest,
        changed=is_changed,
        is_migration=is_migration and not is_parent(job),
        job_modify_index=current.job_modify_index if current else 0,
    )


def _close_open_entries(
    history: ReleaseList, previous: StoredRelease | None, state: Snapshot, namespace: str
) -> None:
    """A release that no server carried out has no result. It worked if its services became stable."""
    for entry in history.releases:
        if entry.status != SUBMITTED:
            continue
        if previous and previous.release.history_time == entry.time_ns:
            entry.status = SUPERSEDED
        elif all(_has_worked(state, namespace, job_id, entry) for job_id in entry.jobs):
            entry.status = DEPLOYED


def _has_worked(state: Snapshot, namespace: str, job_id: str, entry: Release) -> bool:
    recorded = entry.jobs[job_id]
    return any(
        job.stable or job.type != "service"
        for job in _versions(state, namespace, job_id, recorded)
        if job.job_modify_index >= recorded.job_modify_index
    )


def _fallback(
    release: StackRelease, target: Release, jobs: Mapping[str, Job], state: Snapshot
) -> Fallback:
    digests = {
        step.job_id: digest
        for step in release.services
        if (digest := _present_digest(state, release.namespace, step.job_id, target)) != step.digest
    }
    removed = ", ".join(sorted(target.jobs.keys() - jobs.keys()))
    obstacle = f"release {target.number} needs {removed}, which has been removed" if removed else ""
    return Fallback(number=target.number, digests=digests, obstacle=obstacle)


def _present_digest(state: Snapshot, namespace: str, job_id: str, entry: Release) -> str:
    if (recorded := entry.jobs.get(job_id)) is None:
        return ""
    return next(map(job_digest, _versions(state, namespace, job_id, recorded)), recorded.digest)


def _versions(state: Snapshot, namespace: str, job_id: str, recorded: JobRelease) -> list[Job]:
    """An upgrade can add fields to stored jobs, so the recorded version counts whatever its digest is now."""
    return [
        job
        for job in state.job_versions(namespace, job_id)
        if job.job_modify_index == recorded.job_modify_index or job_digest(job) == recorded.digest
    ]
