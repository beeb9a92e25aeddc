"""Record results through the log without a server: a job with one worker, and what the archiver would propose."""

from collections.abc import Iterator
from typing import Any

from nomadpy.feature_state.warm_runs import WarmRunStart, WorkersReport
from nomadpy.fsm import commands
from nomadpy.models.jobs.job import ParameterizedJobConfig
from nomadpy.models.jobs.run import RunPolicy, RunRequest, WarmRun, Workers
from nomadpy.models.jobs.run_files import TaskOutput
from nomadpy.models.jobs.workers import JOB_SUFFIX, Ending, Outcome, WorkerUpdate
from nomadpy.models.scheduling.plan import JobRef
from nomadpy.server.workloads.runs import archive_plan
from nomadpy.state import archived_runs
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import RUN_SEGMENTS, JobKey
from nomadpy.state.tables import run_archive, run_limits
from tests.support.fsm.fsm_samples import alloc, job, plan

NODE_ID = "n1"
_SESSION = "session"


def add_job(key: JobKey, **policy: Any) -> list[commands.Command]:
    """Return the commands that add a job, and a worker on NODE_ID that takes all of its runs at once."""
    namespace, job_id = key
    workers = Workers(max=1, concurrency=10_000, parent_index=1)
    parent = job(
        job_id,
        namespace=namespace,
        type="batch",
        count=1,
        parameterized_job=ParameterizedJobConfig(),
        run_policy=RunPolicy(workers=workers, **policy),
    )
    child = job(
        job_id + JOB_SUFFIX,
        namespace=namespace,
        count=1,
        parent_id=job_id,
        run_policy=RunPolicy(workers=workers),
    )
    worker = alloc(_worker_id(key), child.id, namespace=namespace)
    ready = WorkerUpdate(alloc_id=worker.id, session=_SESSION, availability="ready")
    return [
        commands.JobRegister(job=parent),
        commands.JobRegister(job=child),
        commands.PlanResults(
            plans=[plan(worker, job=JobRef(namespace=namespace, job_id=child.id, version=0))]
        ),
        WorkersReport(node_id=NODE_ID, updates=[ready]),
    ]


def start(key: JobKey, run_id: str, **fields: Any) -> WarmRunStart:
    """Return the command that starts a run."""
    fields = {"request": RunRequest(), "fingerprint": "f", "size": 4000, **fields}
    warm = WarmRun(task="task", job_index=1)
    return WarmRunStart(run_id=run_id, job=key, group="group", priority=50, warm=warm, **fields)


def outcome(
    key: JobKey, run_id: str, stdout: str = "", ending: Ending = "succeeded", **fields: Any
) -> WorkerUpdate:
    """Return the update that ends a run."""
    printed = TaskOutput(task="task", stdout=stdout)
    ended = Outcome(run_id=run_id, execution=1, ending=ending, printed=printed, **fields)
    return WorkerUpdate(alloc_id=_worker_id(key), session=_SESSION, outcome=ended)


def report(*updates: WorkerUpdate) -> WorkersReport:
    """Return the command that records outcomes."""
    return WorkersReport(node_id=NODE_ID, updates=list(updates))


def upkeep(state: Snapshot) -> Iterator[commands.Command]:
    """Yield the commands that delete expired segments, erase deleted runs and archive results."""
    for segment in run_archive.expired(state, run_limits.clock_ns(state)):
        yield commands.RunSegmentsDelete(numbers=[segment.number])
    for segment in select(state.rows(RUN_SEGMENTS), "has_deleted", True):
        data = archived_runs.compacted(segment)
        yield commands.RunSegmentCompact(number=segment.number, erased=segment.deleted, data=data)
    for namespace in state.namespaces():
        if archive_plan.needs_archiving(state, namespace.name):
            yield from archive_plan.archive_commands(state, namespace.name)


def _worker_id(key: JobKey) -> str:
    return "worker-" + "-".join(key)
