"""Decide how many workers a job has, and what the job that runs them looks like. Pure."""

import math
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.jobspec.workers import with_defaults, worker_job
from nomadpy.models.jobs.health import FAILING
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import Workers
from nomadpy.models.jobs.workers import JOB_SUFFIX, runs_workers, workers_of
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JOB_HEALTH, RUNS, JobKey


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
        child = reads.job(namespace, job_id + JOB_SUFFIX)
        record = reads.rows(JOB_HEALTH).get((namespace, job_id + JOB_SUFFIX))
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
        settings = workers_of(self.child)
        if workers_of(parent) is None:
            assert self.child is not None
            groups = [replace(group, count=count) for group in self.child.task_groups or ()]
            return None if count == self.size else replace(self.child, task_groups=groups)
        is_current = settings is not None and settings.parent_index == parent.job_modify_index
        if count == self.size and (is_current or not count):
            return None
        return worker_job(parent, count)


def needed_workers(settings: Workers, runs: int) -> int:
    """Return how many workers this many unfinished runs call for."""
    return max(settings.min, min(settings.max, math.ceil(runs / settings.concurrency)))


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
