"""Determine whether a job's dependencies are satisfied: a batch job is complete, a service is healthy, or
allocations are running.

Pure: it only reads a snapshot. holds.py decides which groups to hold as a result.

"complete" refers to a specific run of the other job: the latest one when the dependent job was registered or rerun,
or any later one. A job has failed when it has exhausted its restarts and reschedule attempts and has nothing
pending.
"""

from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from nomadpy.jobspec.dependencies import BATCH_TYPES, COMPLETE, HEALTHY, target_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.outcome import end_of, has_succeeded, has_timed_out
from nomadpy.models.allocations.terminal_status import server_terminal
from nomadpy.models.jobs.job import (
    Dependency,
    Job,
    TaskGroup,
    TaskGroupSummary,
    all_services,
    find_group,
)
from nomadpy.models.jobs.run import SKIPPED, SUCCEEDED
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.scheduler.reconcile.reschedule import next_reschedule, policy_of
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.snapshot import Snapshot

LONGEST_REASON = 400
"""In characters. A failure propagates from job to job, and each adds its name."""


class DependencyStatus(NamedTuple):
    """A dependency's status.

    While it is waiting, `text` completes "waits for ..."; if it failed, `text` is a sentence that explains why.
    """

    state: Literal["holds", "waits", "failed"]
    text: str = ""


HOLDS = DependencyStatus("holds")


class Dependencies:
    """Dependency statuses for one snapshot. Each is computed once."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._known: dict[tuple[object, ...], DependencyStatus] = {}

    def standing(self, job: Job, dependency: Dependency) -> DependencyStatus:
        """Return the status of one of `job`'s dependencies."""
        namespace, job_id = target_of(job, dependency)
        target = self._snapshot.job(namespace, job_id)
        part = f' group "{dependency.group}"' if dependency.group else ""
        name = f'job "{job_id}"{part}'
        if namespace != job.namespace:
            name += f' in namespace "{namespace}"'
        if target is None:
            return DependencyStatus("waits", f"{name} to be registered")
        if target.parameterized_job is not None and not target.dispatched:
            return DependencyStatus(
                "waits", f"{name}, which is parameterized and runs only when dispatched"
            )
        if target.periodic is not None:
            launches = self._snapshot.jobs_by_parent(namespace, job_id)
            newest = max(
                launches, key=lambda launch: (launch.create_index, launch.id), default=None
            )
            if newest is None:
                return DependencyStatus("waits", f"{name} to be launched")
            target = newest
        is_same_job = (target.namespace, target.id) == (job.namespace, job.id)
        runs = [target] if is_same_job else self._runs(target, job.modify_index)
        condition = condition_of(dependency, target)
        key = (
            target.namespace,
            target.id,
            dependency.group,
            dependency.service,
            condition,
            *(run.version for run in runs),
        )
        status = self._known.get(key)
        if status is None:
            groups = [
                group for group in target.task_groups or () if dependency.group in ("", group.name)
            ]
            status = self._known[key] = self._evaluate(
                name, target, runs, groups, dependency.service, condition, own=is_same_job
            )
        return status

    def ended(self, job: Job) -> str:
        """Return a dead job's outcome: complete or failed. For a stopped job, its last run counts."""
        runs = self._runs(job, job.modify_index)[:1]
        done = any(self._is_complete(job, run, list(run.task_groups or ())) for run in runs)
        return "complete" if done else "failed"

    def _runs(self, target: Job, since: int) -> list[Job]:
        """Return the latest version as of index `since` and all later ones, newest first."""
        versions = [
            version
            for version in self._snapshot.job_versions(target.namespace, target.id)
            if not version.stop and version.create_index == target.create_index
        ]
        later = [version for version in versions if version.job_modify_index > since]
        return versions[: len(later) + 1]

    def _evaluate(
        self,
        name: str,
        target: Job,
        runs: list[Job],
        groups: list[TaskGroup],
        service: str,
        condition: str,
        *,
        own: bool,
    ) -> DependencyStatus:
        """`own` means the groups belong to the dependent job, so its current version must be running to preserve the order."""
        if not groups:
            return DependencyStatus("waits", f"{name} to exist")
        if condition == COMPLETE:
            if any(self._is_complete(target, run, groups) for run in runs):
                return HOLDS
            awaited = "to complete"
        elif condition == HEALTHY:
            if not target.stop and self._is_healthy(target, groups, service, own=own):
                return HOLDS
            awaited = f'to have a healthy service "{service}"' if service else "to be healthy"
        else:
            if not target.stop and self._is_running(target, groups, own=own):
                return HOLDS
            awaited = "to run"
        if target.stop:
            return DependencyStatus("waits", f"{name}, which is stopped, to be started again")
        if target.type not in BATCH_TYPES and not any(group.count for group in groups):
            return DependencyStatus("waits", f"{name}, which is scaled to zero, to be scaled up")
        failure = self._failure(target, groups)
        if failure:
            return DependencyStatus("failed", f"{name} failed: {failure}"[:LONGEST_REASON])
        return DependencyStatus("waits", f"{name} {awaited}")

    # -- conditions ---------------------------------------------------------------------------------

    def _is_complete(self, target: Job, run: Job, groups: list[TaskGroup]) -> bool:
        if target.type not in BATCH_TYPES:
            return False
        newest = run.version == target.version
        if newest and under_way(self._snapshot, target, groups):
            return False
        row = self._snapshot.run_of(run)
        if row and row.run.finished and {group.name for group in groups} == set(row.run.counts):
            # Scaling a one-time job to zero skips it on purpose, but a paused schedule has produced nothing.
            return row.run.state == SUCCEEDED or (row.run.state == SKIPPED and not run.parent_id)
        # Single groups can be complete while the run continues, and a result can expire before its job does.
        if target.type == "sysbatch":
            # It finished wherever it was placed. Only its evaluation knows which nodes it should have run on.
            if not newest or target.status != "dead":
                return False
            last = {(a.node_id, a.task_group): a for a in self._allocs(run, groups)}
            return all(has_succeeded(alloc) for alloc in last.values())
        done: dict[str, set[str]] = {}
        for alloc in self._allocs(run, groups):
            if has_succeeded(alloc):
                done.setdefault(alloc.task_group, set()).add(alloc.name)
        counts = {group.name: group.count for group in run.task_groups or ()}
        for name, indexes in (run.done_indexes or {}).items():
            counts[name] = counts.get(name, 0) - len(indexes)
        return all(
            len(done.get(group.name, ())) >= counts.get(group.name, group.count) for group in groups
        )

    def _is_healthy(self, target: Job, groups: list[TaskGroup], service: str, *, own: bool) -> bool:
        """Whether each service has a passing instance or, without services, the allocations are running and healthy."""
        static = [
            declared.name
            for group in groups
            for declared in all_services(group)
            if "${" not in declared.name
        ]
        wanted = [service] if service else static
        if not wanted:
            return self._is_running(target, groups, own=own, healthy=True)
        names = {group.name for group in groups}
        passing: set[str] = set()
        for row in self._snapshot.services_by_job(target.namespace, target.id):
            alloc = self._snapshot.alloc(row.alloc_id)
            if row.status or alloc is None or alloc.task_group not in names:
                continue
            if not own or same_version(alloc.job, target):
                passing.add(row.service_name)
        return passing.issuperset(wanted)

    def _is_running(
        self, target: Job, groups: list[TaskGroup], *, own: bool, healthy: bool = False
    ) -> bool:
        """Whether the desired number of allocations is running. For a batch job, finished ones count."""
        batch = target.type in BATCH_TYPES
        summary = self._snapshot.job_summary(target.namespace, target.id)
        counts = (summary.summary if summary is not None else None) or {}
        is_system = target.type in ("system", "sysbatch")
        for group in groups:
            known = counts.get(group.name)
            required = 1 if is_system else max(1, group.count)
            if known is None or known.running + (known.complete if batch else 0) < required:
                return False
            if is_system and (known.starting or known.queued):
                return False
        present: dict[str, set[str]] = {}
        for alloc in self._snapshot.allocs_by_job(target.namespace, target.id):
            if (batch or own) and not same_version(alloc.job, target):
                continue
            running = alloc.client_status == "running" and not server_terminal(alloc)
            if healthy and running and alloc.deployment_id:
                running = alloc.deployment_status is not None and bool(
                    alloc.deployment_status.healthy
                )
            if running or (batch and has_succeeded(alloc)):
                present.setdefault(alloc.task_group, set()).add(f"{alloc.node_id}{alloc.name}")
        return all(
            len(present.get(group.name, ())) >= (1 if is_system else max(1, group.count))
            for group in groups
        )

    # -- failures -----------------------------------------------------------------------------------

    def _failure(self, target: Job, groups: list[TaskGroup]) -> str:
        """Return why the dependency can never be satisfied, or "" if it still can."""
        if under_way(self._snapshot, target, groups) and target.type in BATCH_TYPES:
            return ""
        counts = _counts(self._snapshot, target, groups)
        may_have_failed = target.type in BATCH_TYPES or any(summary.failed for summary in counts)
        allocs = self._allocs(target, groups) if may_have_failed else []
        for alloc in allocs:
            if has_timed_out(alloc):
                return end_of(alloc).text
            if has_given_up(alloc, target):
                return f'allocation {alloc.id[:8]} of group "{alloc.task_group}" has no reschedule attempts left'
        evaluations = sorted(
            self._snapshot.evals_by_job(target.namespace, target.id),
            key=lambda evaluation: (evaluation.modify_index, evaluation.id),
        )
        if any(evaluation.status not in EVAL_TERMINAL for evaluation in evaluations):
            return ""
        newest = evaluations[-1] if evaluations else None
        rejected = newest.status_description if newest and newest.status == "failed" else ""
        if target.status == "dead":
            row = self._snapshot.run_of(target)
            return (row.run.reason if row else rejected) or "it stopped without completing"
        if rejected and not any(
            summary.running or summary.starting or summary.complete for summary in counts
        ):
            # Its other groups are still running.
            return rejected
        deployment = self._snapshot.latest_deployment(target.namespace, target.id)
        if (
            deployment is not None
            and deployment.status == "failed"
            and deployment.job_version == target.version
            and deployment.job_create_index == target.create_index
        ):
            return "its deployment failed"
        return ""

    def _allocs(self, run: Job, groups: list[TaskGroup]) -> Iterator[Allocation]:
        """Yield one version's allocations, oldest first."""
        names = {group.name for group in groups}
        allocs = self._snapshot.allocs_by_job(run.namespace, run.id)
        for alloc in sorted(allocs, key=lambda alloc: (alloc.create_index, alloc.id)):
            if alloc.task_group in names and same_version(alloc.job, run):
                yield alloc


def _counts(snapshot: Snapshot, job: Job, groups: Iterable[TaskGroup]) -> list[TaskGroupSummary]:
    summary = snapshot.job_summary(job.namespace, job.id)
    counts = (summary.summary if summary is not None else None) or {}
    return [counts[group.name] for group in groups if group.name in counts]


def under_way(snapshot: Snapshot, job: Job, groups: Iterable[TaskGroup]) -> bool:
    """Whether any allocations are still active. Uses the job summary, so the cost does not grow with their number."""
    return any(
        summary.running or summary.starting or summary.unknown
        for summary in _counts(snapshot, job, groups)
    )


def condition_of(dependency: Dependency, target: Job | None) -> str:
    """Return the dependency's condition, or the default for the target job's type."""
    if dependency.condition:
        return dependency.condition
    if dependency.service or target is None:
        return HEALTHY if dependency.service else ""
    return COMPLETE if target.type in BATCH_TYPES else HEALTHY


def has_given_up(alloc: Allocation, job: Job) -> bool:
    """Whether an allocation failed and will not be replaced."""
    if alloc.client_status != "failed" or server_terminal(alloc) or alloc.next_allocation:
        return False
    transition = alloc.desired_transition
    if transition is not None and (transition.force_reschedule or transition.reschedule):
        return False
    group = find_group(job, alloc.task_group)
    return group is not None and not next_reschedule(alloc, policy_of(job, group)).eligible
