"""Derive the servers' spans from the changes of one log entry. Pure.

    job.submit
    ├── evaluation
    │   └── placement
    │       ├── (the client's spans)
    │       └── allocation.health
    └── deployment

Nothing is remembered between entries, so a new leader continues the same traces.
"""

from collections.abc import Collection, Iterator

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import DEPLOYMENT_TERMINAL, EVAL_TERMINAL
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.tracing.spans import JobTrace, Span, alloc_attributes


def spans_of(changes: ChangeSet, snapshot: Snapshot, now_ns: int) -> Iterator[Span]:
    """Yield the spans that this entry finished. `snapshot` is the state after it."""
    placed: dict[tuple[str, int], list[tuple[Allocation, bool]]] = {}
    finished: list[Evaluation] = []
    for change in changes.changes:
        before, after = change.before, change.after
        if after is None:
            continue
        if change.table == schema.JOBS.name:
            if (before is None or before.version != after.version) and not after.stop:
                yield _submission(after, now_ns)
        elif change.table == schema.ALLOCS.name and after.job is not None:
            if _is_placed(before, after):
                key = (after.eval_id, after.job.version)
                placed.setdefault(key, []).append((after, before is not None))
            elif _health(after) is not None and _health(before) is None:
                yield _health_span(after, after.job)
        elif change.table == schema.EVALS.name:
            if _entered_status(before, after, EVAL_TERMINAL):
                finished.append(after)
        elif change.table == schema.DEPLOYMENTS.name and _entered_status(
            before, after, DEPLOYMENT_TERMINAL
        ):
            yield from _deployment(after, snapshot, now_ns)
    for (eval_id, _), allocs in placed.items():
        evaluation = snapshot.eval(eval_id) or Evaluation(id=eval_id)
        yield from _placements(evaluation, allocs, changes.index, now_ns)
    placing = {eval_id for eval_id, _ in placed}
    for evaluation in finished:
        job = snapshot.job(evaluation.namespace, evaluation.job_id)
        if evaluation.id not in placing and _is_notable(evaluation) and job and not job.stop:
            yield _evaluation(JobTrace(job), evaluation, 0, changes.index, now_ns)


def _entered_status(
    before: Evaluation | Deployment | None,
    after: Evaluation | Deployment,
    statuses: Collection[str],
) -> bool:
    return after.status in statuses and (before is None or before.status not in statuses)


def _is_placed(before: Allocation | None, after: Allocation) -> bool:
    """Whether the allocation is new, or was updated in place to another job version."""
    if before is None:
        return True
    return (
        before.job is not None and after.job is not None and before.job.version != after.job.version
    )


def _is_notable(evaluation: Evaluation) -> bool:
    """Most evaluations without placements are routine, such as those after a node update."""
    failed = evaluation.status == "failed" or bool(evaluation.failed_tg_allocs)
    return failed or evaluation.triggered_by == "job-register"


def _health(alloc: Allocation | None) -> bool | None:
    return alloc.deployment_status.healthy if alloc and alloc.deployment_status else None


def _submission(job: Job, now_ns: int) -> Span:
    trace = JobTrace(job)
    parent = {"nomad.job.parent_id": job.parent_id} if job.parent_id else {}
    return trace.span(
        "job.submit",
        span_id=trace.root_id,
        parent_id=None,
        start_ns=job.submit_time,
        end_ns=now_ns,
        attributes={"nomad.job.type": job.type, **parent},
    )


def _evaluation(
    trace: JobTrace, evaluation: Evaluation, placed: int, index: int, now_ns: int
) -> Span:
    """One span per plan, because a blocked evaluation can place allocations several times."""
    failures = (evaluation.failed_tg_allocs or {}).values()
    unplaced = sum(1 + metric.coalesced_failures for metric in failures)
    error = "some allocations could not be placed" if unplaced else ""
    return trace.span(
        "evaluation",
        span_id=trace.span_id("evaluation", evaluation.id, index),
        parent_id=trace.root_id,
        start_ns=evaluation.create_time,
        end_ns=now_ns,
        attributes={
            "nomad.eval.id": evaluation.id,
            "nomad.eval.triggered_by": evaluation.triggered_by,
            "nomad.eval.placed": placed,
            "nomad.eval.unplaced": unplaced,
        },
        error="the evaluation failed" if evaluation.status == "failed" else error,
    )


def _placements(
    evaluation: Evaluation, allocs: list[tuple[Allocation, bool]], index: int, now_ns: int
) -> Iterator[Span]:
    job = allocs[0][0].job
    assert job is not None
    trace = JobTrace(job)
    parent = _evaluation(trace, evaluation, len(allocs), index, now_ns)
    yield parent
    for alloc, in_place in allocs:
        yield trace.span(
            "placement",
            span_id=trace.placement_id(alloc),
            parent_id=parent.span_id,
            start_ns=alloc.modify_time,
            end_ns=now_ns,
            attributes={**alloc_attributes(alloc), "nomad.alloc.in_place": in_place},
        )


def _health_span(alloc: Allocation, job: Job) -> Span:
    """From the start of the last task, or from an in-place update, until the client's verdict."""
    assert alloc.deployment_status is not None
    trace = JobTrace(job)
    started_ns = (gotime.to_ns(state.started_at) for state in (alloc.task_states or {}).values())
    healthy = bool(alloc.deployment_status.healthy)
    return trace.span(
        "allocation.health",
        span_id=trace.span_id("health", alloc.id, alloc.deployment_id),
        parent_id=trace.placement_id(alloc),
        start_ns=max(job.submit_time, alloc.create_time, *started_ns),
        end_ns=gotime.to_ns(alloc.deployment_status.timestamp) or alloc.modify_time,
        attributes={**alloc_attributes(alloc), "nomad.alloc.healthy": healthy},
        error="" if healthy else "the allocation is unhealthy",
    )


def _deployment(deployment: Deployment, snapshot: Snapshot, now_ns: int) -> Iterator[Span]:
    job = snapshot.job_version(deployment.namespace, deployment.job_id, deployment.job_version)
    if job is None or job.create_index != deployment.job_create_index:
        return
    trace = JobTrace(job)
    yield trace.span(
        "deployment",
        span_id=trace.span_id("deployment", deployment.id),
        parent_id=trace.root_id,
        start_ns=deployment.create_time,
        end_ns=now_ns,
        attributes={
            "nomad.deployment.id": deployment.id,
            "nomad.deployment.status": deployment.status,
        },
        error="the deployment failed" if deployment.status == "failed" else "",
    )
