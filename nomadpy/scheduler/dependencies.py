"""Determine whether a job's dependencies are satisfied: a batch job is complete, a service is healthy, or
allocations are running.

Pure: it only reads a snapshot. holds.py decides which groups to hold as a result.

"complete" refers to a specific run of the other job: the latest one when the dependent job was registered or rerun,
or any later one. A job has failed when it has exhausted its restarts and reschedule attempts and has nothing
pending.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from nomadpy._compat import keep_former_attributes
from nomadpy.jobspec.dependencies import BATCH_TYPES, COMPLETE, HEALTHY, target_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import server_terminal
from nomadpy.models.jobs.job import Dependency, Job, TaskGroup, TaskGroupSummary
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.scheduler.reconcile.alloc_sets import has_finished
from nomadpy.scheduler.reconcile.reschedule import next_reschedule, policy_of
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.snapshot import Snapshot

LONGEST_REASON = 400
"""Characters. A failure passes from job to job, and each adds its name."""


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
        """How far a dependency of `job` is."""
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
            newest = max(launches, key=lambda one: (one.create_index, one.id), default=None)
            if newest is None:
                return DependencyStatus("waits", f"{name} to be launched")
            target = newest
        own = (target.namespace, target.id) == (job.namespace, job.id)
        runs = [target] if own else self._runs(target, job.modify_index)
        condition = condition_of(dependency, target)
        key = (
            target.namespace,
            target.id,
            dependency.group,
            dependency.service,
            condition,
            *(one.version for one in runs),
        )
        found = self._known.get(key)
        if found is None:
            groups = [
                group for group in target.task_groups or () if dependency.group in ("", group.name)
            ]
            found = self._known[key] = self._look(
                name, target, runs, groups, dependency.service, condition, own=own
            )
        return found

    def ended(self, job: Job) -> str:
        """How a job that is dead ended: complete or failed. Of a stopped one, its last run counts."""
        runs = self._runs(job, job.modify_index)[:1]
        done = any(self._is_complete(job, run, list(run.task_groups or ())) for run in runs)
        return "complete" if done else "failed"

    def _runs(self, target: Job, since: int) -> list[Job]:
        """The versions that count: the newest at index `since`, and those after it; the newest first."""
        versions = [
            one
            for one in self._snapshot.job_versions(target.namespace, target.id)
            if not one.stop and one.create_index == target.create_index
        ]
        later = [one for one in versions if one.job_modify_index > since]
        return versions[: len(later) + 1]

    def _look(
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
            what = "to complete"
        elif condition == HEALTHY:
            if not target.stop and self._is_healthy(target, groups, service, own=own):
                return HOLDS
            what = f'to have a healthy service "{service}"' if service else "to be healthy"
        else:
            if not target.stop and self._runs_now(target, groups, own=own):
                return HOLDS
            what = "to run"
        if target.stop:
            return DependencyStatus("waits", f"{name}, which is stopped, to be started again")
        if target.type not in BATCH_TYPES and not any(group.count for group in groups):
            return DependencyStatus("waits", f"{name}, which is scaled to zero, to be scaled up")
        failure = self._failure(target, groups)
        if failure:
            return DependencyStatus("failed", f"{name} failed: {failure}"[:LONGEST_REASON])
        return DependencyStatus("waits", f"{name} {what}")

    # -- conditions ---------------------------------------------------------------------------------

    def _is_complete(self, target: Job, run: Job, groups: list[TaskGroup]) -> bool:
        if target.type not in BATCH_TYPES:
            return False
        newest = run.version == target.version
        if newest and under_way(self._snapshot, target, groups):
            return False
        if target.type == "sysbatch":
            # It finished wherever it was placed. Only its evaluation knows which nodes it should have run on.
            if not newest or target.status != "dead":
                return False
            last = {(a.node_id, a.task_group): a for a in self._allocs(run, groups)}
            return all(has_finished(alloc) for alloc in last.values())
        done: dict[str, set[str]] = {}
        for alloc in self._allocs(run, groups):
            if has_finished(alloc):
                done.setdefault(alloc.task_group, set()).add(alloc.name)
        counts = {group.name: group.count for group in run.task_groups or ()}
        return all(
            len(done.get(group.name, ())) >= counts.get(group.name, group.count) for group in groups
        )

    def _is_healthy(self, target: Job, groups: list[TaskGroup], service: str, *, own: bool) -> bool:
        """Each service has an instance whose checks pass; without services, the allocations run and are healthy."""
        static = [
            one.name
            for group in groups
            for services in (group.services, *(task.services for task in group.tasks or ()))
            for one in services or ()
            if "${" not in one.name
        ]
        wanted = [service] if service else static
        if not wanted:
            return self._runs_now(target, groups, own=own, healthy=True)
        names = {group.name for group in groups}
        passing: set[str] = set()
        for row in self._snapshot.services_by_job(target.namespace, target.id):
            alloc = self._snapshot.alloc(row.alloc_id)
            if row.status or alloc is None or alloc.task_group not in names:
                continue
            if not own or same_version(alloc.job, target):
                passing.add(row.service_name)
        return passing.issuperset(wanted)

    def _runs_now(
        self, target: Job, groups: list[TaskGroup], *, own: bool, healthy: bool = False
    ) -> bool:
        """As many allocations run as there should be. Of a batch job, those count that have finished."""
        batch = target.type in BATCH_TYPES
        summary = self._snapshot.job_summary(target.namespace, target.id)
        counts = (summary.summary if summary is not None else None) or {}
        everywhere = target.type in ("system", "sysbatch")
        for group in groups:
            known = counts.get(group.name)
            least = 1 if everywhere else max(1, group.count)
            if known is None or known.running + (known.complete if batch else 0) < least:
                return False
            if everywhere and (known.starting or known.queued):
                return False
        there: dict[str, set[str]] = {}
        for alloc in self._snapshot.allocs_by_job(target.namespace, target.id):
            if (batch or own) and not same_version(alloc.job, target):
                continue
            running = alloc.client_status == "running" and not server_terminal(alloc)
            if healthy and running and alloc.deployment_id:
                running = alloc.deployment_status is not None and bool(
                    alloc.deployment_status.healthy
                )
            if running or (batch and has_finished(alloc)):
                there.setdefault(alloc.task_group, set()).add(f"{alloc.node_id}{alloc.name}")
        return all(
            len(there.get(group.name, ())) >= (1 if everywhere else max(1, group.count))
            for group in groups
        )

    # -- failures -----------------------------------------------------------------------------------

    def _failure(self, target: Job, groups: list[TaskGroup]) -> str:
        """Why what is waited for will not come; "" while it may."""
        if under_way(self._snapshot, target, groups) and target.type in BATCH_TYPES:
            return ""
        counts = _counts(self._snapshot, target, groups)
        for alloc in self._allocs(target, groups) if any(one.failed for one in counts) else ():
            if _given_up(alloc, target):
                return f'allocation {alloc.id[:8]} of group "{alloc.task_group}" has no reschedule attempts left'
        evaluations = sorted(
            self._snapshot.evals_by_job(target.namespace, target.id),
            key=lambda one: (one.modify_index, one.id),
        )
        if any(one.status not in EVAL_TERMINAL for one in evaluations):
            return ""
        newest = evaluations[-1] if evaluations else None
        refused = newest.status_description if newest and newest.status == "failed" else ""
        if target.status == "dead":
            return refused or "it stopped without completing"
        if refused and not any(one.running or one.starting or one.complete for one in counts):
            # Its other groups are still running.
            return refused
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
        """The allocations of one version, the oldest first."""
        names = {group.name for group in groups}
        allocs = self._snapshot.allocs_by_job(run.namespace, run.id)
        for alloc in sorted(allocs, key=lambda one: (one.create_index, one.id)):
            if alloc.task_group in names and same_version(alloc.job, run):
                yield alloc


def _counts(snapshot: Snapshot, job: Job, groups: Iterable[TaskGroup]) -> list[TaskGroupSummary]:
    summary = snapshot.job_summary(job.namespace, job.id)
    counts = (summary.summary if summary is not None else None) or {}
    return [counts[group.name] for group in groups if group.name in counts]


def under_way(snapshot: Snapshot, job: Job, groups: Iterable[TaskGroup]) -> bool:
    """Whether allocations have yet to end, as the summary counts them: cheap, however many there are."""
    return any(one.running or one.starting or one.unknown for one in _counts(snapshot, job, groups))


def condition_of(dependency: Dependency, target: Job | None) -> str:
    """The condition that holds: without one, what the other job's type suggests."""
    if dependency.condition:
        return dependency.condition
    if dependency.service or target is None:
        return HEALTHY if dependency.service else ""
    return COMPLETE if target.type in BATCH_TYPES else HEALTHY


def _given_up(alloc: Allocation, job: Job) -> bool:
    """Whether an allocation failed and nothing follows it."""
    if alloc.client_status != "failed" or server_terminal(alloc) or alloc.next_allocation:
        return False
    transition = alloc.desired_transition
    if transition is not None and (transition.force_reschedule or transition.reschedule):
        return False
    group = next((one for one in job.task_groups or () if one.name == alloc.task_group), None)
    return group is not None and not next_reschedule(alloc, policy_of(job, group)).eligible


keep_former_attributes(__name__)
