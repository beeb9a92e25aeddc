"""Hold evaluations that are waiting for other jobs, and release each one when its dependencies
change.

A released evaluation may place, fail, or block on something else. See blocked_evals.py for
evaluations that wait for capacity, and scheduler/dependencies.py for dependency status.

Pure. The cost of a change is proportional to the number of jobs that depend on the changed
jobs.
"""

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
        # Each job's dependents, and whether they wait only for the whole job to complete.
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
        for source, until_complete in _sources(evaluation).items():
            self._dependents.setdefault(source, {})[key] = until_complete
        return True

    def forget(self, namespace: str, job_id: str) -> None:
        """Drop a job's evaluation because the job was reevaluated or deleted."""
        evaluation = self._held.pop((namespace, job_id), None)
        for source in _sources(evaluation) if evaluation is not None else {}:
            dependents = self._dependents.get(source, {})
            dependents.pop((namespace, job_id), None)
            if not dependents:
                self._dependents.pop(source, None)

    def ended(self, evaluation: Evaluation) -> None:
        """Drop a canceled or completed evaluation, keeping any other for the same job."""
        held = self._held.get((evaluation.namespace, evaluation.job_id))
        if held is not None and held.id == evaluation.id:
            self.forget(evaluation.namespace, evaluation.job_id)

    def changed(self, snapshot: Snapshot, changes: ChangeSet) -> list[Evaluation]:
        """Remove and return the evaluations that one entry's changes release."""
        if not self._held:
            return []
        affected: dict[JobKey, None] = {}
        touched: dict[JobKey, bool] = {}
        for change in changes.changes:
            for key in _jobs_of(change):
                if change.table == "queued_children":
                    affected[key] = None
                if key in self._dependents:
                    touched[key] = touched.get(key, False) or change.table == "jobs"
        for key, job_changed in touched.items():
            busy = not job_changed and _is_busy(snapshot, key)
            for dependent, until_complete in self._dependents[key].items():
                if not (busy and until_complete):
                    affected[dependent] = None
        known = Dependencies(snapshot)
        released = []
        for key in affected:
            evaluation = self._held.get(key)
            if evaluation is not None and _changed(evaluation, snapshot, known):
                released.append(evaluation)
        for evaluation in released:
            self.forget(evaluation.namespace, evaluation.job_id)
        return released


def _changed(evaluation: Evaluation, snapshot: Snapshot, known: Dependencies) -> bool:
    """Whether a job's unmet dependencies differ from those in its evaluation."""
    key = (evaluation.namespace, evaluation.job_id)
    job = snapshot.job(*key)
    if job is None or job.stop:
        return False
    current = holds(job, snapshot.allocs_by_job(*key), snapshot, known)
    return current.waits != evaluation.waits_for


def _is_busy(snapshot: Snapshot, key: JobKey) -> bool:
    """Whether a batch job is in progress, and so neither complete nor failed."""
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
    sources: dict[JobKey, bool] = {}
    for wait in waits:
        if wait.condition != PLACE:
            key = (wait.namespace, wait.job)
            awaits_completion = wait.condition in ("", COMPLETE) and not wait.on_group
            sources[key] = sources.get(key, True) and awaits_completion
    return sources


def _jobs_of(change: Change) -> list[JobKey]:
    """Return the jobs that a change affects. A change to a child job also affects its periodic parent."""
    row = change.before if change.after is None else change.after
    if change.table == "jobs":
        return [change.key, (row.namespace, row.parent_id)] if row.parent_id else [change.key]
    if change.table == "allocs":
        job = row.job
        parent = job.parent_id if job is not None else ""
        job_key = (row.namespace, row.job_id)
        return [job_key, (row.namespace, parent)] if parent else [job_key]
    if change.table in ("evals", "deployments", "services", "queued_children"):
        return [(row.namespace, row.job_id)]
    return []
