"""Admit a job with workers, and its runs."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.feature_state.warm_runs import WarmRunStart
from nomadpy.fsm.formats import needs_finalization
from nomadpy.jobspec.children import check_dispatch
from nomadpy.jobspec.run_policy import check_overrides
from nomadpy.jobspec.workers import warm_run
from nomadpy.models.job_owner import pool_job_id
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import HOLDS_FORMAT, RunPolicy, RunRequest, Workers
from nomadpy.models.jobs.workers import JOB_SUFFIX, runs_workers, workers_of
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.extensions import AdmissionRule, Submission
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables import run_files, run_limits

_RUN_BYTES = 4000
_BYTES_PER_CHARACTER = 4


def start_command(core: Core, parent: Job, request: RunRequest) -> WarmRunStart | None:
    """Return the command that queues a run for the job's workers, or None if it has none. Raises NomadError."""
    rules = parent.parameterized_job
    if rules is None or workers_of(parent) is None:
        return None
    meta = request.meta or {}
    payload = request.payload or b""
    check_dispatch(rules, payload, meta)
    if (request.count, request.cpu, request.memory_mb) != (None, None, None):
        raise InvalidRequestError(
            f'Count, CPU and MemoryMB cannot be set, because job "{parent.id}" has workers of a fixed size'
        )
    check_overrides(parent, request, core.settings.job_max_priority)
    [group] = parent.task_groups or []
    if parent.stop or not group.count:
        state = "stopped; start it" if parent.stop else "scaled to zero; scale it up"
        raise ConflictError(f'job "{parent.id}" is {state} first')
    job = (parent.namespace, parent.id)
    characters = sum(len(name) + len(value) for name, value in meta.items())
    size = _RUN_BYTES + _BYTES_PER_CHARACTER * characters + len(payload)
    # A full queue is rejected here too, so that a flood writes nothing.
    run_limits.check_room(core.snapshot(), job, parent.run_policy, size)
    limit_bytes = core.settings.run_files_limit_mb << 20
    run_files.check_room_for_run(core.snapshot(), job, limit_bytes)
    warm = warm_run(parent, request)
    if core.log_format() >= HOLDS_FORMAT:
        warm = replace(warm, files_limit_bytes=limit_bytes)
    return WarmRunStart(
        run_id=core.entropy.uuid(),
        job=job,
        group=group.name,
        priority=request.priority or parent.priority,
        warm=warm,
        request=request,
        size=size,
    )


def stop_problem(snapshot: Snapshot, job: Job) -> str:
    """Return why a job cannot be stopped if it runs workers that the servers would start again, or ""."""
    parent = snapshot.job(job.namespace, job.parent_id) if runs_workers(job) else None
    if parent is None or parent.stop or workers_of(parent) is None:
        return ""
    return f'the servers keep these workers running for job "{parent.id}"; stop that job instead'


class NewRunSettings(AdmissionRule):
    """Rejects the settings that an older server would drop."""

    def errors(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        policy = job.run_policy or RunPolicy()
        block = policy.workers or Workers()
        log_format = submission.snapshot.log_format()
        for name, value in (
            ("runs max_rate", policy.max_rate),
            ("workers batch_size", block.batch_size),
            ("workers max_runs", block.max_runs),
        ):
            if value and log_format < HOLDS_FORMAT:
                yield needs_finalization(name, HOLDS_FORMAT, log_format)


class WorkerJobName(AdmissionRule):
    """Keeps a user's job and a job's workers from taking each other's ID."""

    def conflicts(self, job: Job, submission: Submission) -> Iterable[str]:
        """See AdmissionRule."""
        snapshot = submission.snapshot
        if workers_of(job) is not None:
            other = snapshot.job(job.namespace, pool_job_id(job.id))
            if other is not None and not runs_workers(other):
                yield f'its workers need the job ID "{other.id}", which is in use; rename or purge that job'
        if job.id.endswith(JOB_SUFFIX):
            owner = snapshot.job(job.namespace, job.id.removesuffix(JOB_SUFFIX))
            if owner is not None and workers_of(owner) is not None:
                yield f'this job ID belongs to the workers of job "{owner.id}"; choose another'
