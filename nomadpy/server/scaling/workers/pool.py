"""Decide how many workers a job has, and what the job that runs them looks like. Pure."""

import math
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.jobspec.workers import with_defaults, worker_job
from nomadpy.models.job_owner import pool_job_id
from nomadpy.models.jobs.health import FAILING
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import runs_workers, workers_of
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOB_HEALTH, RUNS, JobKey
from nomadpy.state.tables import run_holds


class Pool(NamedTuple):
    """A job, the job that runs its workers, the number of its unfinished warm runs, and whether its workers keep failing."""

    parent: Job | None
    child: Job | None
    unfinished: int
    is_failing: bool

    @staticmethod
    def of(reads: Reads, job: JobKey) -> Pool:
        """Read a job's pool."""
        namespace, job_id = job
        child = reads.job(namespace, pool_job_id(job_id))
        record = reads.rows(JOB_HEALTH).get((namespace, pool_job_id(job_id)))
        return Pool(
            parent=reads.job(namespace, job_id),
            child=child if runs_workers(child) else None,
            unfinished=reads.rows(RUNS).count("warm", job),
            is_failing=record is not None and record.health.state == FAILING,
        )

    @property
    def settings(self) -> Workers | None:
        """The settings in effect, or None if the job must have no workers.

        If the block was removed, the existing workers finish the runs that were submitted for them, unless they are failing.
        """
        parent = self.parent
        if parent is None or parent.stop:
            return None
        if block := workers_of(parent):
            is_paused = not any(group.count for group in parent.task_groups or ())
            settings = with_defaults(block)
            return replace(settings, min=0) if is_paused else settings
        is_needed = self.unfinished and self.child is not None and not self.child.stop
        return workers_of(self.child) if is_needed and not self.is_failing else None

    @property
    def size(self) -> int:
        """How many workers the job has asked for."""
        child = self.child
        if child is None or child.stop:
            return 0
        return sum(group.count for group in child.task_groups or ())

    def revised_child(self, count: int) -> Job | None:
        """Return the job to register so that this many workers of the current version run, or None if they do."""
        parent = self.parent
        assert parent is not None
        child = self.child
        settings = workers_of(child)
        is_current = settings is not None and settings.parent_index == parent.job_modify_index
        if workers_of(parent) is None or (is_current and self.size):
            # Only the count changes, so that scaling never replaces a running worker.
            assert child is not None
            groups = [replace(group, count=count) for group in child.task_groups or ()]
            return None if count == self.size else replace(child, task_groups=groups)
        if count == self.size == 0:
            return None
        derived = worker_job(parent, count)
        [group] = derived.task_groups or []
        earlier = find_group(child, group.name) if child else None
        # Resetting this would replace the workers even for an update that is possible in place.
        inputs_version = earlier.inputs_version if earlier else 0
        return replace(derived, task_groups=[replace(group, inputs_version=inputs_version)])


def needed_workers(settings: Workers, runs: int) -> int:
    """Return how many workers this many unfinished runs call for."""
    return max(settings.min, min(settings.max, math.ceil(runs / settings.capacity)))


def runnable(reads: Reads, job: JobKey) -> int:
    """Return how many of a job's runs have a worker or need one."""
    return reads.rows(RUNS).count("warm", job) - run_holds.held(reads, job)


class Demand:
    """When each number of workers was last needed. A worker stays until it has been superfluous for the idle timeout."""

    def __init__(self) -> None:
        self._needed_s: dict[int, float] = {}

    def note(self, workers: int, now_s: float) -> None:
        """Record that this many workers are needed now."""
        self._needed_s[workers] = now_s

    def peak(self, since_s: float) -> int:
        """Return the most workers that were needed since then, and forget what came before."""
        self._needed_s = {count: at_s for count, at_s in self._needed_s.items() if at_s >= since_s}
        return max(self._needed_s, default=0)
