"""Hold evaluations that are waiting for other jobs, and release each one when its dependencies
change.

A released evaluation may place, fail, or block on something else. See blocked_evals.py for
evaluations that wait for capacity, and scheduler/dependencies.py for dependency status.

Pure. The cost of a change is proportional to the number of jobs that depend on the changed
jobs.
"""

from __future__ import annotations

from nomadpy.jobspec.dependencies import BATCH_TYPES, COMPLETE
from nomadpy.models.jobs.dependency_wait import Wait
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.scheduler.dependencies import Dependencies, under_way
from nomadpy.scheduler.waiting_groups import PLACE, holds
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JobKey


class JobWaits:
    """The leader's set of evaluations that wait for other jobs."""

    def __init__(self) -> None:
        self._held: dict[JobKey, Evaluation] = {}
        # The jobs that wait for a job, and whether only until all of it is complete.
        self._dependents: dict[JobKey, dict[JobKey, bool]] = {}

    def __len__(self) -> int:
        return len(self._held)

    def clear(self) -> None:
        """Drop all evaluations."""
        self._held.clear()
        self._dependents.clear()

    def wait(self, evaluation: Evaluation, snapshot: Snapshot) -> bool:
        """Hold an evaluation. Returns False if its dependencies changed since it was scheduled, so
        it must run again.
        """
        key = (evaluation.namespace, evaluation.job_id)
        self.forget(*key)
        if _changed(evaluation, snapshot, Dependencies(snapshot)):
            return False
        self._held[key] = evaluation
        for one, until_complete in _sources(evaluation).items():
            self._dependents.setdefault(one, {})[key] = until_complete
        return True

    def forget(self, namespace: str, job_id: str) -> None:
        """Drop a job's evaluation because the job was reevaluated or deleted."""
        evaluation = self._held.pop((namespace, job_id), None)
        for one in _sources(evaluation) if evaluation is not None else {}:
            dependents = self._dependents.get(one, {})
            dependents.pop((namespace, job_id), None)
            if not dependents:
                self._dependents.pop(one, None)

    def ended(self, evaluation: Evaluation) -> None:
        """Drop a canceled or completed evaluation, keeping any other for the same job."""
        held = self._held.get((evaluation.namespace, evaluation.job_id))
        if held is not None and held.id == evaluation.id:
            self.forget(evaluation.namespace, evaluation.job_id)

    def changed(self, snapshot: Snapshot, changes: ChangeSet) -> list[Evaluation]:
        """Remove and return the evaluations that one entry's changes release."""
        if not self._held:
            return []
        concerned: dict[JobKey, None] = {}
        touched: dict[JobKey, bool] = {}
        for change in changes.changes:
            for key in _jobs_of(change):
                if change.table == "queued_children":
                    concerned[key] = None
                if key in self._dependents:
                    touched[key] = touched.get(key, False) or change.table == "jobs"
        for key, job_changed in touched.items():
            busy = not job_changed and _is_busy(snapshot, key)
            for dependent, until_complete in self._dependents[key].items():
                if not (busy and until_complete):
                    concerned[dependent] = None
        known = Dependencies(snapshot)
        woken = []
        for key in concerned:
            evaluation = self._held.get(key)
            if evaluation is not None and _changed(evaluation, snapshot, known):
                woken.append(evaluation)
        for evaluation in woken:
            self.forget(evaluation.namespace, evaluation.job_id)
        return woken


def _changed(evaluation: Evaluation, snapshot: Snapshot, known: Dependencies) -> bool:
    """Whether a job no longer waits for what its evaluation says."""
    key = (evaluation.namespace, evaluation.job_id)
    job = snapshot.job(*key)
    if job is None or job.stop:
        return False
    found = holds(job, snapshot.allocs_by_job(*key), snapshot, known)
    return found.waits != evaluation.waits_for


def _is_busy(snapshot: Snapshot, key: JobKey) -> bool:
    """Whether a batch job is under way, so that it can neither be complete nor have failed."""
    job = snapshot.job(*key)
    return (
        job is not None
        and job.type in BATCH_TYPES
        and under_way(snapshot, job, job.task_groups or ())
    )


def _sources(evaluation: Evaluation) -> dict[JobKey, bool]:
    """Return the jobs that it depends on, and whether it waits only for all of them to complete.

    Its turn in a queue is determined by its own position.
    """
    waits: list[Wait] = evaluation.waits_for or []
    found: dict[JobKey, bool] = {}
    for one in waits:
        if one.condition != PLACE:
            key = (one.namespace, one.job)
            whole = one.condition in ("", COMPLETE) and not one.on_group
            found[key] = found.get(key, True) and whole
    return found


def _jobs_of(change: Change) -> list[JobKey]:
    """The jobs that a change is about: what happens to a launched job also happens to the periodic one."""
    row = change.before if change.after is None else change.after
    if change.table == "jobs":
        return [change.key, (row.namespace, row.parent_id)] if row.parent_id else [change.key]
    if change.table == "allocs":
        job = row.job
        parent = job.parent_id if job is not None else ""
        own = (row.namespace, row.job_id)
        return [own, (row.namespace, parent)] if parent else [own]
    if change.table in ("evals", "deployments", "services", "queued_children"):
        return [(row.namespace, row.job_id)]
    return []
