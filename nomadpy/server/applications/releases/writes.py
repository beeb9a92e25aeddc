"""Build the log entry for a release's step."""

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.commands import ReleaseWrite
from nomadpy.fsm.commands import JobRegister, VariableSet
from nomadpy.models.stacks.release import StagedJob
from nomadpy.server.applications.releases.steps import Step
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot


def command_for(
    core: Core, state: Snapshot, step: Step, record: VariableSet | None
) -> ReleaseWrite:
    """The command fails with ConflictError if the release, or a job that it starts, has changed since `state`."""
    return ReleaseWrite(
        row=step.row,
        replaces=releases.predecessor_index(state, step.row.release),
        registrations=[_registration(core, state, staged) for staged in step.starts],
        withdrawn=[(job.id, job.version) for job in step.withdrawn],
        record=record,
    )


def _registration(core: Core, state: Snapshot, staged: StagedJob) -> JobRegister:
    job = staged.job
    current = state.job(job.namespace, job.id)
    evaluation = None
    if new_evaluations.is_schedulable(job):
        trigger = "job-deregister" if job.stop else "job-register"
        evaluation = new_evaluations.for_job(
            job, trigger, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
    return JobRegister(
        job=job,
        submission=staged.submission,
        evaluation=evaluation,
        enforce_index=current.job_modify_index if current else 0,
    )
