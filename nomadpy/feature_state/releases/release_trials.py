"""Find the instances that a release's trials keep from getting requests."""

from typing import NamedTuple

from nomadpy.feature_state.releases import releases
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.stacks.release import ServiceRollout, StackRelease, StoredRelease
from nomadpy.models.stacks.trial import Trial
from nomadpy.state.reads import Reads


class JobTrial(NamedTuple):
    """A trial, with its release and its job's step."""

    release: StackRelease
    step: ServiceRollout
    trial: Trial

    def is_new(self, alloc: Allocation) -> bool:
        """Whether an allocation runs the version on trial. A revert registers a later one."""
        index = alloc.job.job_modify_index if alloc.job else 0
        return self.trial.old_index < index <= self.step.job_modify_index

    def withholds(self, alloc: Allocation) -> bool:
        """Whether an allocation must get no requests."""
        if not self.is_new(alloc) or alloc.create_index <= self.trial.admitted_index:
            return False
        if self.trial.state == "failed":
            return True
        if self.trial.state == "passed" or self.step.state == "ready":
            return False
        # If the release has ended for another reason, nothing would ever admit an instance that stays.
        return self.release.phase != "done" or alloc.desired_status != "run"


def trials_of(row: StoredRelease) -> dict[str, JobTrial]:
    """Return a release's trials, by job."""
    return {
        step.job_id: JobTrial(row.release, step, row.trials[step.job_id])
        for step in row.release.services
        if step.job_id in row.trials
    }


class Trials:
    """The trials of each stack's newest release, in one state."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self._by_stack: dict[tuple[str, str], dict[str, JobTrial]] = {}

    def of_job(self, namespace: str, job_id: str) -> JobTrial | None:
        """Return a job's trial, if it has one."""
        job = self._reads.job(namespace, job_id)
        if job is None or not (stack := owning_stack(job)):
            return None
        if (namespace, stack) not in self._by_stack:
            row = releases.newest(self._reads, namespace, stack)
            self._by_stack[namespace, stack] = trials_of(row) if row else {}
        return self._by_stack[namespace, stack].get(job_id)

    def may_withhold(self, namespace: str, job_id: str) -> bool:
        """Whether a job has a trial that it has not passed."""
        found = self.of_job(namespace, job_id)
        return found is not None and found.trial.state != "passed" and found.step.state != "ready"

    def withholds(self, row: ServiceRegistration) -> bool:
        """Whether a registration must get no requests."""
        found = self.of_job(row.namespace, row.job_id)
        alloc = self._reads.alloc(row.alloc_id) if found else None
        return found is not None and alloc is not None and found.withholds(alloc)
