"""Decide which jobs of a failed release go back without a person's consent. Pure."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.data_mounts import data_mounts
from nomadpy.jobspec.dependencies import BATCH_TYPES
from nomadpy.jobspec.migrations import migrations_of, without_instances
from nomadpy.jobspec.releases import with_current_counts
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import SUCCEEDED
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.models.stacks.history import job_digest
from nomadpy.models.stacks.release import ServiceRollout, StagedJob, StoredRelease
from nomadpy.server.applications.releases.ordering import one_at_a_time
from nomadpy.server.applications.releases.roles import own_data
from nomadpy.server.workloads.deployments.replaced_secrets import ReadVariable, revert_obstacle
from nomadpy.state.engine.snapshot import Snapshot


class _Stay(NamedTuple):
    """Why a job does not go back. is_optional: the job's own setting can override the reason."""

    reason: str
    is_optional: bool = False


def plan_revert(row: StoredRelease, state: Snapshot, read_variable: ReadVariable) -> StoredRelease:
    """Return a failed release with its reverts, and with a note for each job that stays."""
    release = row.release
    fallback = row.fallback
    if fallback.obstacle:
        note = f"The release was not reverted, because {fallback.obstacle}."
        return row.updated(notes=(*release.notes, note))
    found = (state.job(release.namespace, step.job_id) for step in release.services)
    jobs = {job.id: job for job in found if job}
    # A job that never got its turn is left alone, unless an earlier failure has changed it.
    steps = [
        step
        for step in release.services
        if step.job_id in fallback.digests and step.job_id in jobs
        if step.index or job_digest(jobs[step.job_id]) != fallback.digests[step.job_id]
    ]
    targets, notes = _targets(row, steps, jobs, state, read_variable)
    reverts = [
        ServiceRollout(
            job_id=step.job_id,
            digest=job_digest(target),
            changed=job_digest(target) != job_digest(jobs[step.job_id]),
            is_migration=step.is_migration,
            skipped=step.is_migration or target.stop,
            job_modify_index=jobs[step.job_id].job_modify_index,
        )
        for step in steps
        if (target := targets.get(step.job_id))
    ]
    row = row.updated(notes=(*release.notes, *notes))
    if not reverts:
        return row
    ordered = one_at_a_time(reverts, row.update_groups, state, release.namespace)
    staged = {
        job.id: StagedJob(
            job=job, submission=state.job_submission(job.namespace, job.id, job.version)
        )
        for job in targets.values()
    }
    row = row.updated(phase="revert", reverts=ordered, reverts_to=fallback.number)
    return replace(row, staged=staged)


def forecast_revert(
    row: StoredRelease, state: Snapshot, read_variable: ReadVariable
) -> dict[str, str]:
    """Return why each job of a drafted release would stay if it failed after starting, and how to change that."""
    jobs = {job.id: job for job in _replacements(row)}
    earlier = {job.id: _version(state, job, row.fallback.digests[job.id]) for job in jobs.values()}
    staying = _staying(
        list(jobs.values()),
        earlier,
        state,
        read_variable,
        _plain_volumes(row),
        may_have_run=lambda _job, _old: True,
    )
    return {job_id: _with_remedy(stay, jobs[job_id]) for job_id, stay in staying.items()}


def version_for_control(
    row: StoredRelease, job: Job, state: Snapshot, read_variable: ReadVariable
) -> Job | None:
    """Return a job's version in the last good release, if nothing would keep a revert from starting it."""
    old = _version(state, job, row.fallback.digests.get(job.id, ""))
    stay = _why_stay(job, old, state, read_variable, (), lambda _job, _old: True)
    return None if stay or row.fallback.obstacle else old


def guarded_volumes(row: StoredRelease) -> set[str]:
    """Return the volumes whose contents decide whether a job of a drafted release can go back."""
    jobs = [] if row.fallback.obstacle else _replacements(row)
    return {
        mount.source
        for job in jobs
        if not (_reverts_itself(job) or _is_paused_on_failure(job))
        for mount in own_data(job)
        if mount.kind == "volume"
    }


def _replacements(row: StoredRelease) -> list[Job]:
    """Return the new versions of the services that the last good release has in another version."""
    return [
        row.staged[step.job_id].job
        for step in row.release.services
        if step.job_id in row.staged and not step.is_migration
        if row.fallback.digests.get(step.job_id)
    ]


def _plain_volumes(row: StoredRelease) -> tuple[str, ...]:
    volumes = row.fallback.plain_volumes
    return volumes if isinstance(volumes, tuple) else ()


def _with_remedy(stay: _Stay, job: Job) -> str:
    if not stay.is_optional or job.type in BATCH_TYPES:
        return stay.reason
    if is_converted(job.meta):
        return f"{stay.reason}; to revert it, set `deploy.update_config.failure_action: rollback`"
    return f"{stay.reason}; to revert it, set `auto_revert = true`"


def _targets(
    row: StoredRelease,
    steps: Sequence[ServiceRollout],
    jobs: dict[str, Job],
    state: Snapshot,
    read_variable: ReadVariable,
) -> tuple[dict[str, Job], list[str]]:
    """Return the version to register for each job that goes back, and the notes."""
    digests = row.fallback.digests
    earlier = {
        step.job_id: _version(state, jobs[step.job_id], digests[step.job_id]) for step in steps
    }
    services = [
        jobs[step.job_id] for step in steps if not step.is_migration and digests[step.job_id]
    ]
    may_have_run = partial(_may_have_run, state=state)
    staying = _staying(services, earlier, state, read_variable, _plain_volumes(row), may_have_run)
    notes = [
        f'"{job_id}" was not reverted, because {stay.reason}.' for job_id, stay in staying.items()
    ]
    targets = {
        job.id: with_current_counts(old, job)[0]
        for job in services
        if job.id not in staying and (old := earlier[job.id])
    }
    fails_requests = row.release.failure is not None and row.release.failure.cause == "requests"
    stops_added = not staying and (bool(targets) or fails_requests)
    added = [jobs[step.job_id] for step in steps if not (step.is_migration or digests[step.job_id])]
    for job in added:
        if stops_added and not (own_data(job) or _is_paused_on_failure(job)):
            targets[job.id] = replace(job, stop=True)
            notes.append(f'The revert stops "{job.id}", which this release added.')
        elif targets:
            notes.append(f'"{job.id}", which this release added, was not stopped.')
    # Skipping a migration would start the new code of any job that stays and waits for it.
    needed = {
        job_id
        for job in (*services, *added)
        if job.id not in targets
        for job_id in migrations_of(job)
    }
    for step in reversed(steps):
        job = jobs[step.job_id]
        if step.is_migration and job.id in needed:
            needed.update(migrations_of(job))
        elif step.is_migration:
            # Running the old version could drop the new columns, along with their data.
            targets[job.id] = without_instances(earlier[job.id] or job)
        if step.is_migration and targets:
            notes.append(
                f'Any changes that "{job.id}" made were not undone, so the schema stays as it is.'
            )
    return targets, notes


def _staying(
    services: list[Job],
    earlier: dict[str, Job | None],
    state: Snapshot,
    read_variable: ReadVariable,
    plain_volumes: Collection[str],
    may_have_run: Callable[[Job, Job], bool],
) -> dict[str, _Stay]:
    """Return why each job that must not go back stays."""
    reasons = {
        job.id: stay
        for job in services
        if (
            stay := _why_stay(
                job, earlier[job.id], state, read_variable, plain_volumes, may_have_run
            )
        )
    }
    # A worker must keep matching the web service that it was built with.
    holders = {
        image: job.id
        for job in services
        if job.id in reasons and job.type not in BATCH_TYPES
        for image in _images(job)
    }
    for job in services:
        holder = next((holders[image] for image in _images(job) if image in holders), None)
        old = earlier[job.id]
        if holder and old and not _reverts_itself(job) and may_have_run(job, old):
            reasons.setdefault(job.id, _Stay(f'it runs the same image as "{holder}"'))
    return reasons


def _why_stay(
    job: Job,
    old: Job | None,
    state: Snapshot,
    read_variable: ReadVariable,
    plain_volumes: Collection[str],
    may_have_run: Callable[[Job, Job], bool],
) -> _Stay | None:
    if old is None:
        return _Stay("its earlier version has been purged")
    if job_digest(job) == job_digest(old):
        return None
    if obstacle := revert_obstacle(old, job, read_variable):
        return _Stay(obstacle)
    if _is_paused_on_failure(job):
        setting = (
            "failure_action is not rollback"
            if is_converted(job.meta)
            else "job file does not set auto_revert"
        )
        return _Stay(f"its {setting}", is_optional=True)
    if job.type in BATCH_TYPES and not is_parent(job) and _has_completed(old, state):
        return _Stay("it would run again")
    if not may_have_run(job, old):
        return None
    locations = {mount.location for mount in data_mounts(job)}
    if locations != {mount.location for mount in data_mounts(old)}:
        return _Stay("its volumes have changed")
    paths = [
        mount.target
        for mount in own_data(job)
        if not (mount.kind == "volume" and mount.source in plain_volumes)
    ]
    if not paths or _reverts_itself(job):
        return None
    reason = f"it may have migrated the data in its volume at {', '.join(dict.fromkeys(paths))}"
    return _Stay(reason, is_optional=True)


def _version(state: Snapshot, job: Job, digest: str) -> Job | None:
    versions = state.job_versions(job.namespace, job.id)
    return next((version for version in versions if job_digest(version) == digest), None)


def _reverts_itself(job: Job) -> bool:
    return all(group.update and group.update.auto_revert for group in job.task_groups or ())


def _is_paused_on_failure(job: Job) -> bool:
    """A converted file whose `failure_action` is not a rollback has a progress deadline. A job file keeps Nomad's default."""
    if _reverts_itself(job):
        return False
    if not is_converted(job.meta):
        return True
    updates = (group.update for group in job.task_groups or () if group.update)
    return job.type not in BATCH_TYPES and any(update.progress_deadline for update in updates)


def _has_completed(old: Job, state: Snapshot) -> bool:
    """Whether a batch job is a one-off command, as opposed to a worker that the release replaced."""
    run = state.run_of(old)
    return run is None or run.run.state == SUCCEEDED


def _may_have_run(job: Job, old: Job, state: Snapshot) -> bool:
    """Whether any version since `old` may have started a process. Missing evidence counts as a start."""
    if is_parent(job):
        children = state.jobs_by_parent(job.namespace, job.id)
        return job.version > old.version + 1 or any(
            (child.job_modify_index if runs_workers(child) else child.create_index)
            > job.job_modify_index
            for child in children
        )
    if job.version > old.version + 1 or job.stable:
        return True
    allocs = [
        alloc
        for alloc in state.allocs_by_job(job.namespace, job.id)
        if alloc.job and alloc.job.job_modify_index == job.job_modify_index
    ]
    # A pending allocation can start before its node learns of the revert.
    return any(
        alloc.client_status != "failed"
        or not alloc.task_states
        or any(task.started_at != ZERO_TIME for task in alloc.task_states.values())
        for alloc in allocs
    )


def _images(job: Job) -> list[str]:
    """Services that share a build have images with different names, but the same digest."""
    tasks = (task for group in job.task_groups or () for task in group.tasks or ())
    images = ((task.config or {}).get("image") for task in tasks)
    return [image.rpartition("@")[2] for image in images if isinstance(image, str)]
