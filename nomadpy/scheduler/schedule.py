"""The scheduler's entry point: take an evaluation and a snapshot, and return a Decision.

Pure: the same inputs, including the entropy state, produce the same decision, and nothing is modified. The worker
submits the plan, or writes the evaluations if there is no plan.
"""

import functools
from collections.abc import Callable, Sequence

import msgspec

from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan_annotations import PlanAnnotations
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.scheduler.decision import Decision
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.service_scheduler import schedule_groups
from nomadpy.scheduler.snapshot import Snapshot
from nomadpy.scheduler.system_scheduler import schedule_nodes

# Exceptions from a bug or an impossible job, which must not affect other jobs.
UNDECIDABLE = (
    NomadError,
    ArithmeticError,
    AttributeError,
    LookupError,
    TypeError,
    ValueError,
)

MAX_ALLOCATIONS = 1_000_000
"""Jobs with more allocations are not scheduled.

Registration rejects such jobs, but state from an earlier release may contain one, and its allocation names alone
would exhaust memory.
"""

_SCHEDULERS: dict[str, Callable[..., Decision]] = {
    "service": schedule_groups,
    "batch": schedule_groups,
    "system": schedule_nodes,
    "sysbatch": schedule_nodes,
}


def schedule(
    evaluation: Evaluation,
    snapshot: Snapshot,
    *,
    now_ns: int,
    entropy: Entropy,
    table: NodeTable | None = None,
    dry_run: bool = False,
    contention: Contention | None = None,
    lane: Lane | None = None,
) -> Decision:
    """Return the decision for the evaluation's job.

    now_ns: wall clock time in ns since 1970. entropy: generates IDs and picks dynamic ports. table: the caller's
    node cache, which affects only speed. dry_run: for Job.Plan, on a snapshot that contains the proposed job.
    contention: the frameworks that share free capacity with service and batch jobs. lane: the nodes to prefer while
    other planners are running.

    Raises InvalidRequestError if the job type has no scheduler.
    """
    scheduler = _SCHEDULERS.get(evaluation.type)
    if scheduler is None:
        raise InvalidRequestError(f"no scheduler for evaluations of type {evaluation.type!r}")
    rejection = _too_many(evaluation, snapshot, now_ns)
    if rejection is not None:
        return rejection
    if table is None or not table.catch_up(snapshot):
        table = NodeTable()
        table.catch_up(snapshot)
    if scheduler is schedule_groups:
        scheduler = functools.partial(schedule_groups, contention=contention, lane=lane)
    return scheduler(
        evaluation,
        snapshot,
        now_ns=now_ns,
        entropy=entropy,
        table=table,
        dry_run=dry_run,
    )


def _too_many(evaluation: Evaluation, snapshot: Snapshot, now_ns: int) -> Decision | None:
    """Finish the evaluation of a job that exceeds MAX_ALLOCATIONS, leaving its allocations unchanged."""
    job = snapshot.job(evaluation.namespace, evaluation.job_id)
    if job is None or job.stop or job.type not in ("service", "batch"):
        return None
    count = sum(group.count for group in job.task_groups or ())
    if count <= MAX_ALLOCATIONS:
        return None
    finished = msgspec.structs.replace(
        evaluation,
        status="failed",
        status_description=(
            f"the job requests {count} allocations, but the limit is {MAX_ALLOCATIONS} "
            "per job; lower the count or stop the job"
        ),
        modify_time=now_ns,
    )
    return Decision(
        plan=None,
        evaluations=[finished],
        annotations=PlanAnnotations(),
        failed_tg_allocs={},
        queued={},
    )


def schedule_batch(
    evaluations: Sequence[Evaluation],
    snapshot: Snapshot,
    *,
    now_ns: int,
    entropy: Entropy,
    table: NodeTable,
    contention: Contention | None = None,
    lane: Lane | None = None,
) -> list[Decision | Exception]:
    """Return decisions for evaluations of different jobs, each as if the earlier plans had been applied.

    An evaluation that fails yields its error instead, and the rest continue.
    """
    decisions: list[Decision | Exception] = []
    if not table.catch_up(snapshot):
        table = NodeTable()
        table.catch_up(snapshot)
    try:
        for number, evaluation in enumerate(evaluations, 1):
            try:
                decision = schedule(
                    evaluation,
                    snapshot,
                    now_ns=now_ns,
                    entropy=entropy,
                    table=table,
                    contention=contention,
                    lane=lane,
                )
            except UNDECIDABLE as error:
                decisions.append(error)
                continue
            decisions.append(decision)
            if decision.plan is not None and number < len(evaluations):
                table.assume(decision.plan)
    finally:
        table.forget_assumed()
    return decisions
