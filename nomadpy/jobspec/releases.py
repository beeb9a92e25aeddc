"""Group a job's versions into releases, and choose the one to roll back to. Pure.

A release is a run of consecutive versions with one specification. Scaling, stopping and starting the job, and
redeploying it for a changed variable create versions but not releases. All lists are newest first.
"""

from collections.abc import Sequence
from itertools import groupby

from msgspec.structs import replace

from nomadpy.jobspec.multiregion import given_back
from nomadpy.models.jobs.job import Job, TaskGroup

RETAINED_RELEASES = 10
SINCE_FORMAT = 11
"""The log format from which servers retain releases."""


def releases(versions: Sequence[Job]) -> list[list[Job]]:
    """Return the versions of each release."""
    return [list(release) for _, release in groupby(versions, key=_specification)]


def retained_versions(versions: Sequence[Job]) -> set[int]:
    """Return one version of each recent release, and the rollback target however old it is."""
    history = releases(versions)
    retained = [*map(_representative, history[:RETAINED_RELEASES]), rollback_target(history)]
    return {job.version for job in retained if job is not None}


def rollback_target(history: list[list[Job]]) -> Job | None:
    """Return a version of the newest good release that differs from the current one.

    A release is good if it has a stable version. Without deployments, no version becomes stable, so any will do.
    """
    current = _specification(history[0][0])
    for job in map(_representative, history[1:]):
        if (job.stable or not _has_deployments(job)) and _specification(job) != current:
            return job
    return None


def copies_of(job: Job, versions: Sequence[Job]) -> list[Job]:
    """Return the versions with the job's specification, including those of earlier releases that it repeats."""
    specification = _specification(job)
    return [version for version in versions if _specification(version) == specification]


def with_current_counts(target: Job, current: Job) -> tuple[Job, list[str]]:
    """Return the job that a rollback registers, and a warning for each count that it cannot keep."""
    target = given_back(target)
    running = {group.name: group for group in given_back(current).task_groups or []}
    groups, warnings = [], []
    for group in target.task_groups or []:
        present = running.get(group.name, group)
        count = present.count
        if (policy := group.scaling) is not None and count:
            count = max(policy.min or 0, count if policy.max is None else min(count, policy.max))
        if count != present.count:
            warnings.append(
                f'group "{group.name}" is scaled from {present.count} to {count} to fit the scaling limits'
                f" of version {target.version}"
            )
        # Variables have no history, so an earlier inputs_version would restart tasks needlessly.
        groups.append(replace(group, count=count, inputs_version=present.inputs_version))
    return replace(target, task_groups=groups, stop=False), warnings


def without_bookkeeping(job: Job) -> Job:
    """Return the job without the fields that servers maintain."""
    return replace(
        job,
        status="",
        status_description="",
        stable=False,
        version=0,
        submit_time=0,
        create_index=0,
        modify_index=0,
        job_modify_index=0,
        version_tag=None,
        manual_change=None,
        task_groups=[
            replace(group, scaling=replace(group.scaling, id="", create_index=0, modify_index=0))
            if group.scaling is not None
            else group
            for group in job.task_groups or []
        ],
    )


def _specification(job: Job) -> Job:
    job = without_bookkeeping(given_back(job))
    groups = [_unscaled(group) for group in job.task_groups or []]
    return replace(job, stop=False, nomad_token_id="", task_groups=groups)


def _unscaled(group: TaskGroup) -> TaskGroup:
    scaling = group.scaling and replace(group.scaling, file_count=None)
    return replace(group, count=0, inputs_version=0, scaling=scaling)


def _representative(release: list[Job]) -> Job:
    return max(release, key=lambda job: (job.stable, not job.stop, job.version))


def _has_deployments(job: Job) -> bool:
    return job.type in ("service", "system") and any(
        group.update is not None and group.update.max_parallel > 0
        for group in job.task_groups or []
    )
