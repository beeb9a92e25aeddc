"""Present a stored run to a caller: add its place in the queue, and withhold what the caller cannot read."""

from msgspec.structs import replace

from nomadpy.acl.permissions import Rights
from nomadpy.models import gotime
from nomadpy.models.jobs.dependency_wait import sentence
from nomadpy.models.jobs.health import FINISHED, UNHEALTHY
from nomadpy.models.jobs.run import QUEUED, Run, RunInstance, StoredRun
from nomadpy.server.workloads.deployments.waits import no_room_text
from nomadpy.server.workloads.runs.access import (
    READ,
    READ_FILES,
    READ_LOGS,
    READ_PARAMETERS,
    has_access,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import EVALS, JOB_HEALTH, RUNS


def summary_of(snapshot: Snapshot, row: StoredRun, *, with_parameters: bool) -> Run:
    """Return a run without its instances."""
    omitted = row.run.instances_omitted + len(row.run.instances)
    run = replace(_with_queue(snapshot, row), instances=(), instances_omitted=omitted)
    return run if with_parameters else _without_parameters(run)


def view_of(snapshot: Snapshot, row: StoredRun, rights: Rights) -> Run:
    """Return as much of a run as the caller can read."""
    run = _with_queue(snapshot, row)
    job = (run.namespace, run.job_id)
    if not has_access(snapshot, rights, *job, READ):
        withheld = ("Reason", "Meta", "Inputs", "Instances")
        return replace(run, reason="", meta={}, inputs=(), instances=(), withheld=withheld)
    if not has_access(snapshot, rights, *job, READ_FILES):
        instances = tuple(replace(instance, outputs=()) for instance in run.instances)
        run = replace(run, instances=instances, withheld=("Outputs",))
    if not has_access(snapshot, rights, *job, READ_LOGS):
        instances = tuple(map(_without_logs, run.instances))
        run = replace(run, instances=instances, withheld=(*run.withheld, "Stdout", "StderrTail"))
    if run.meta and not has_access(snapshot, rights, *job, READ_PARAMETERS):
        run = _without_parameters(run)
    return run


def _without_parameters(run: Run) -> Run:
    return replace(run, meta={}, withheld=(*run.withheld, "Meta")) if run.meta else run


def _without_logs(instance: RunInstance) -> RunInstance:
    tasks = (replace(task, stdout="", stdout_file=None, stderr_tail="") for task in instance.tasks)
    return replace(instance, tasks=tuple(tasks))


def _with_queue(snapshot: Snapshot, row: StoredRun) -> Run:
    if row.run.state != QUEUED:
        return row.run
    if row.hold == "time":
        return replace(row.run, reason=f"waiting until {gotime.from_ns(row.not_before_ns)}")
    turns = snapshot.rows(RUNS).places("turn")
    turn = RUNS.orders["turn"].place(row)
    *queue, _priority, _index, _run_id = turn
    position = turns.rank(turn) - turns.rank(tuple(queue)) + 1
    reason = (
        "waiting for its turn under the job's max_rate"
        if row.hold
        else _obstacle(snapshot, row.run)
    )
    return replace(row.run, queue_position=position, reason=reason)


def _obstacle(snapshot: Snapshot, run: Run) -> str:
    if not run.run_job_id:
        record = snapshot.rows(JOB_HEALTH).get((run.namespace, run.job_id))
        has_problem = record is not None and record.health.state in UNHEALTHY - FINISHED
        problem = (
            f": {record.health.reason.removeprefix('workers: ')}" if record and has_problem else ""
        )
        return f"waiting for a worker{problem}"
    for evaluation in select(snapshot.rows(EVALS), "blocked_job", (run.namespace, run.run_job_id)):
        for metrics in (evaluation.failed_tg_allocs or {}).values():
            return f"waiting for a node: {no_room_text(metrics)}"
        if evaluation.waits_for:
            return sentence(evaluation.waits_for)
    return ""
