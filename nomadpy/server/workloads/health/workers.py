"""The health of a job whose runs go to warm workers. Pure."""

from nomadpy.feature_state.warm_runs import WORKERS
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs import run as run_states
from nomadpy.models.jobs.health import SCALED_TO_ZERO, JobHealth, LastRun
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import Run, Workers
from nomadpy.models.jobs.workers import workers_of
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import ordered, select
from nomadpy.state.schema import JOB_HEALTH, RUNS, RunPhase


def health_of_workers(
    snapshot: Snapshot, job: Job, block: Workers, health: JobHealth | None
) -> JobHealth:
    """Report a problem with the workers, or else a last run that failed. A worker counts only once it has responded.

    health: that of the job that runs the workers, if it exists.
    """
    failure = _failure(snapshot, job)
    responding = _responding(snapshot, job)
    is_paused = not any(group.count for group in job.task_groups or ())
    desired = max(health.desired if health else 0, 0 if is_paused else block.min)

    def result(state: str, reason: str = "", source: JobHealth | None = None) -> JobHealth:
        return JobHealth(
            state=state,
            reason=reason,
            running=responding,
            desired=desired,
            alloc_id=source.alloc_id if source else "",
            task=source.task if source else "",
            last_run=failure,
        )

    if job.stop:
        return result(states.STOPPED)
    if is_paused:
        return result(states.STOPPED, SCALED_TO_ZERO)
    # Workers that wait for room beyond the minimum are like a queue that is being worked off.
    has_enough = responding >= max(block.min, 1)
    is_unhealthy = health is not None and health.state in states.UNHEALTHY
    if health and is_unhealthy and not (has_enough and _only_lacks_room(health, responding)):
        return result(health.state, f"workers: {health.reason}", health)
    if desired and not has_enough:
        return result(states.DEPLOYING, "waiting for its workers to respond")
    if failure is not None:
        return result(states.FAILED, f"last run ({failure.job_id}): {failure.reason}")
    return result(states.HEALTHY, "" if responding else "the next run starts a worker")


def changes_health(snapshot: Snapshot, run: Run) -> bool:
    """Whether a run that was just written can change its job's health. One success after another does not."""
    if run.run_job_id or not run.finished:
        return False
    record = snapshot.rows(JOB_HEALTH).get((run.namespace, run.job_id))
    return run.state != run_states.SUCCEEDED or record is None or record.health.last_run is not None


def _only_lacks_room(health: JobHealth, responding: int) -> bool:
    return not health.alloc_id and health.running <= responding


def _responding(snapshot: Snapshot, job: Job) -> int:
    """Return how many workers of the job's current version respond."""
    count = 0
    for worker in select(snapshot.rows(WORKERS), "job", (job.namespace, job.id)):
        alloc = snapshot.alloc(worker.alloc_id)
        settings = workers_of(alloc.job) if alloc and alloc.desired_status == "run" else None
        if (
            worker.is_accepting
            and not worker.fault
            and settings
            and settings.parent_index >= job.job_modify_index
        ):
            count += 1
    return count


def _failure(snapshot: Snapshot, job: Job) -> LastRun | None:
    """Return the last result if it is a failure of the current version. It names no allocation, whose logs mix many runs."""
    phase = (job.namespace, job.id, RunPhase.FINISHED)
    by_turn = ordered(snapshot.rows(RUNS), RUNS, "turn").between(phase, (*phase, float("inf")))
    row = next(by_turn.rows(falling=True), None)
    if row is None or row.run.create_index < job.job_modify_index:
        return None
    run = row.run
    if run.state not in (run_states.FAILED, run_states.TIMED_OUT):
        return None
    return LastRun(
        job_id=run.id,
        state=states.FAILED,
        reason=run.reason,
        start_time=run.submit_time,
        finish_time=run.finish_time,
        create_index=run.create_index,
    )
