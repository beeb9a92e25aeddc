"""Decide which jobs of a release wait for which. Pure.

Most jobs are registered at once, and the scheduler applies their dependencies.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.release import ServiceRollout
from nomadpy.server.applications.releases.progress import is_serving
from nomadpy.state.engine.snapshot import Snapshot


def one_at_a_time(
    steps: Sequence[ServiceRollout],
    groups: Iterable[Sequence[str]],
    state: Snapshot,
    namespace: str,
) -> tuple[ServiceRollout, ...]:
    """Make each serving member of a group wait for the one before it, and until all the others are serving.

    A member that is new or down has nothing to lose, so it starts at once. So does a group that has lost its majority, because
    its members may need each other's update to recover.
    """
    by_job = {step.job_id: step for step in steps}
    for group in groups:
        members = [job_id for job_id in group if has_instances(state.job(namespace, job_id))]
        serving = {job_id for job_id in members if is_serving(state, namespace, job_id)}
        if 2 * len(serving) < len(members):
            continue
        # An unchanged member can still be in the middle of an earlier release's update.
        included = [step for step in steps if step.job_id in members]
        queue = [step for step in included if step.changed and step.job_id in serving]
        before = tuple(step.job_id for step in included if step not in queue)
        for step in queue:
            peers = tuple(job_id for job_id in members if job_id != step.job_id)
            by_job[step.job_id] = replace(step, after=before, peers=peers)
            before = (step.job_id,)
    return tuple(by_job.values())


def has_instances(job: Job | None) -> bool:
    """Whether a job exists, and is neither stopped nor scaled to zero."""
    return job is not None and not job.stop and any(group.count for group in job.task_groups or ())
