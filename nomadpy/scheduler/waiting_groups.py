"""Hold groups that are waiting for their dependencies or for their turn in a dispatch queue. Pure.

A group is no longer held once it has started: after an allocation of the current version is placed, or while one is
running that needs only an in-place update, lost and failed allocations are replaced regardless of the dependencies.
While a new version waits, the previous version keeps running, and its lost allocations are replaced at that
version, unless the job was stopped in between.
"""

from collections.abc import Iterable, Sequence

import msgspec

from nomadpy.jobspec.dependencies import RUN, WAIT, all_dependencies, target_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import is_retired
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.dependency_wait import Wait
from nomadpy.models.jobs.job import Dependency, Job
from nomadpy.scheduler.dependencies import (
    Dependencies,
    DependencyStatus,
    condition_of,
    has_given_up,
)
from nomadpy.scheduler.reconcile.nodes import NodeWork
from nomadpy.scheduler.reconcile.reconciled import Placement, Reconciled
from nomadpy.scheduler.reconcile.updates import needs_replacement, same_version
from nomadpy.scheduler.snapshot import Snapshot

PLACE = "place"
"""The condition for a job that is waiting for a slot in its queue."""


class Holds(msgspec.Struct):
    """The holds on a job.

    groups: the groups that cannot be placed yet. waits: what they are waiting for. failure: why some will never be
    placed, or "" if all still can be.
    """

    groups: frozenset[str] = frozenset()
    waits: list[Wait] = []
    failure: str = ""


NOTHING = Holds()


def holds(
    job: Job | None,
    allocs: Iterable[Allocation],
    snapshot: Snapshot,
    dependencies: Dependencies | None = None,
) -> Holds:
    """Return the holds on a job's groups. dependencies: a cache for the same snapshot, when checking many jobs."""
    if job is None or job.stop:
        return NOTHING
    if job.parent_id:
        queued = snapshot.queued_child(job.namespace, job.id)
        if queued is not None and not queued.running:
            text = f'its turn in the queue for job "{job.parent_id}"'
            wait = Wait(job=job.parent_id, namespace=job.namespace, condition=PLACE, text=text)
            groups = frozenset(group.name for group in job.task_groups or ())
            return Holds(groups, [wait])
    if next(all_dependencies(job), None) is None:
        return NOTHING
    return _by_dependencies(job, list(allocs), dependencies or Dependencies(snapshot))


def _by_dependencies(job: Job, allocs: list[Allocation], known: Dependencies) -> Holds:
    started = _started_groups(job, allocs)
    waiting = [group.name for group in job.task_groups or () if group.name not in started]
    statuses = [
        (
            holder,
            dependency,
            [name for name in waiting if holder in ("", name)],
            known.standing(job, dependency),
        )
        for holder, dependency in all_dependencies(job)
        if waiting
    ]
    failed = _failed(job, statuses)
    held: dict[str, None] = {}
    waits: list[Wait] = []
    for holder, dependency, affected, standing in statuses:
        standing = _within(job, dependency, standing, failed)
        if standing.state == "holds" or (
            standing.state == "failed" and dependency.on_failure == RUN
        ):
            continue
        held.update(dict.fromkeys(affected))
        if failed.keys() >= set(affected):
            continue
        text = standing.text
        if standing.state == "failed":
            text = f'job "{target_of(job, dependency)[1]}", which failed, to be run again'
        waits.append(_wait(job, holder, dependency, text))
    return Holds(frozenset(held), waits, next(iter(failed.values()), ""))


_DependencyEntry = tuple[str, Dependency, list[str], DependencyStatus]
"""A dependency's owner, the dependency, the groups that it holds, and its status."""


def _failed(job: Job, statuses: list[_DependencyEntry]) -> dict[str, str]:
    """Return the groups that will never be placed, with reasons, including those that depend on such a group in this job."""
    failed: dict[str, str] = {}
    before = -1
    while len(failed) > before:
        before = len(failed)
        for _, dependency, affected, standing in statuses:
            standing = _within(job, dependency, standing, failed)
            if standing.state == "failed" and dependency.on_failure not in (RUN, WAIT):
                for name in affected:
                    failed.setdefault(name, standing.text)
    return failed


def _within(
    job: Job, dependency: Dependency, standing: DependencyStatus, failed: dict[str, str]
) -> DependencyStatus:
    """Return a dependency's status, given that some groups in its own job will never be placed."""
    is_same_job = target_of(job, dependency) == (job.namespace, job.id)
    if standing.state == "waits" and is_same_job and dependency.group in failed:
        return DependencyStatus("failed", failed[dependency.group])
    return standing


def _wait(job: Job, holder: str, dependency: Dependency, text: str) -> Wait:
    namespace, job_id = target_of(job, dependency)
    return Wait(
        group=holder,
        job=job_id,
        namespace=namespace,
        on_group=dependency.group,
        condition=condition_of(dependency, None),
        text=text,
    )


def _started_groups(job: Job, allocs: list[Allocation]) -> set[str]:
    """Return the groups that have an allocation of the current version, or one that can keep running as is."""
    started: set[str] = set()
    verdicts: dict[tuple[str, int], bool] = {}
    for alloc in allocs:
        name, placed = alloc.task_group, alloc.job
        if name in started or placed is None or placed.create_index != job.create_index:
            continue
        if same_version(placed, job):
            started.add(name)
        elif not terminal(alloc):
            key = (name, placed.version)
            if key not in verdicts:
                verdicts[key] = needs_replacement(placed, job, name)
            if not verdicts[key]:
                started.add(name)
    return started


def withhold_nodes(work: NodeWork, groups: frozenset[str]) -> dict[str, int]:
    """Like `withhold`, for system and sysbatch jobs."""
    missing: dict[str, int] = {}
    for name in (
        *(placement.group for placement in work.places),
        *(alloc.task_group for alloc in work.destructive),
    ):
        if name in groups:
            missing[name] = missing.get(name, 0) + 1
    work.places = [placement for placement in work.places if placement.group not in groups]
    work.destructive = [alloc for alloc in work.destructive if alloc.task_group not in groups]
    return missing


def withhold(
    wanted: Reconciled, groups: frozenset[str], versions: Sequence[Job] = ()
) -> dict[str, int]:
    """Remove these groups' placements, and return the number of slots left empty or outdated per group.

    Lost, migrating, or failed allocations of an earlier version are replaced at that version, if it is still in service.
    versions: the job's retained versions, newest first.
    """
    missing: dict[str, int] = {}
    placements = []
    for placement in wanted.placements:
        if placement.group.name not in groups:
            placements.append(placement)
            continue
        missing[placement.group.name] = missing.get(placement.group.name, 0) + 1
        if _continues_earlier_version(placement, versions):
            placements.append(msgspec.structs.replace(placement, former=True))
    destructive = []
    for placement in wanted.destructive:
        if placement.group.name in groups:
            missing[placement.group.name] = missing.get(placement.group.name, 0) + 1
        else:
            destructive.append(placement)
    wanted.placements, wanted.destructive = placements, destructive
    deployment = wanted.deployment
    if (
        missing
        and wanted.new_deployment
        and deployment is not None
        and groups.issuperset(deployment.task_groups or ())
    ):
        # The deployment starts when its first group can.
        wanted.deployment, wanted.new_deployment = None, False
    return missing


def _continues_earlier_version(placement: Placement, versions: Sequence[Job]) -> bool:
    """Whether a placement replaces an instance that should still be running.

    A placement also names its predecessor only to wait for its exit, or to inherit its disk.
    """
    previous = placement.previous
    if previous is None or previous.job is None or placement.canary:
        return False
    if is_retired(previous) or has_given_up(previous, previous.job):
        return False
    return not _may_have_been_stopped(previous, previous.job, versions)


def _may_have_been_stopped(alloc: Allocation, placed: Job, versions: Sequence[Job]) -> bool:
    """Whether the job was stopped or purged after `placed`, the allocation's version.

    A stop leaves no mark on an allocation that has already failed or been lost, so only the versions show it.
    """
    if not versions:
        return False
    if placed.create_index != versions[0].create_index:
        return True
    if any(job.stop and job.version > placed.version for job in versions):
        return True
    # A version that is no longer retained can have been a stop, unless the allocation outlived it.
    oldest = versions[-1]
    has_gap = oldest.version > placed.version + 1
    return has_gap and terminal(alloc) and alloc.modify_index < oldest.job_modify_index
