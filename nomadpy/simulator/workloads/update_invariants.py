"""Deployment invariants for every applied entry: batch sizes, allocation counts and rollbacks."""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.scheduler.reconcile.descriptions import UPDATING
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.jobs import same_spec

ROLLED_BACK = " - rolling back to job version "


def update_problem(snapshot: Snapshot, changes: list[Change]) -> str:
    """Return the invariant that an entry violated, or ""."""
    stopped: dict[tuple[str, str, str], int] = {}
    placed: dict[tuple[str, str, str], Allocation] = {}
    for change in changes:
        after = change.after
        if after is None:
            continue
        if change.table == "deployments":
            problem = _rollback_problem(snapshot, change.before, after)
            if problem:
                return problem
        elif change.table == "allocs":
            group = (after.namespace, after.job_id, after.task_group)
            if change.before is None:
                placed[group] = after
            elif change.before.desired_status == "run" and after.desired_description == UPDATING:
                stopped[group] = stopped.get(group, 0) + 1
    for group, alloc in placed.items():
        problem = _step_problem(snapshot, alloc, stopped.get(group, 0))
        if problem:
            return problem
    return ""


def _step_problem(snapshot: Snapshot, alloc: Allocation, stopped: int) -> str:
    """alloc: placed by the entry. stopped: how many allocations in its group the same entry stopped for the update."""
    live = [
        other
        for other in snapshot.allocs_by_job(alloc.namespace, alloc.job_id)
        if other.task_group == alloc.task_group and not terminal(other)
    ]
    # While canaries wait, lost allocations are replaced at the old version, but the newest version sets the limits.
    job = max(
        (other.job for other in (alloc, *live) if other.job), key=lambda j: j.version, default=None
    )
    group = find_group(job, alloc.task_group)
    update = group.update if group is not None else None
    if job is None or group is None or update is None or job.type != "service":
        return ""
    name = f"{job.id} version {job.version}"
    if stopped > update.max_parallel:
        return f"{name}: {stopped} replaced concurrently, max_parallel is {update.max_parallel}"
    count = group.count
    if update.canary and not _is_promoted(snapshot, job, group.name):
        # A lower count waits for the promotion. Older allocations may have been updated in place since.
        earlier = [other.job for other in live] + list(snapshot.job_versions(job.namespace, job.id))
        count = max(g.count for j in earlier if (g := find_group(j, group.name)) is not None)
    limit = count + update.canary
    if len(live) > limit:
        present = sorted((other.name, other.job.version if other.job else -1) for other in live)
        return f"{name}: count and canaries are {limit}, and there are {present}"
    return ""


def _is_promoted(snapshot: Snapshot, job: Job, group: str) -> bool:
    deployment = snapshot.latest_deployment(job.namespace, job.id)
    if deployment is None or deployment.job_version != job.version:
        return False
    state = (deployment.task_groups or {}).get(group)
    return state is not None and (state.promoted or not state.desired_canaries)


def _rollback_problem(snapshot: Snapshot, before: Deployment | None, after: Deployment) -> str:
    """Check that a rollback targets the last stable version, and is never itself rolled back."""
    text, separator, number = after.status_description.rpartition(ROLLED_BACK)
    if not separator or (
        before is not None and before.status_description == after.status_description
    ):
        return ""
    name = f"{after.job_id}: {text} at version {after.job_version}"
    key = (after.namespace, after.job_id)
    job, target = snapshot.job(*key), snapshot.job_version(*key, int(number))
    if job is None or target is None or not same_spec(job, target):
        return f"{name}: the job is not as it was in version {number}"
    failed = snapshot.job_version(*key, after.job_version)
    if failed is not None and failed.stable:
        return f"{name}: a stable version was rolled back"
    stable = [
        v.version for v in snapshot.job_versions(*key) if v.stable and v.version < job.version
    ]
    if max(stable, default=-1) != int(number):
        return f"{name}: version {number} is not the last stable one of {stable}"
    return ""
