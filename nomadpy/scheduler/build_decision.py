"""Convert a pass's outcome to a Decision: the plan, the finished evaluation, and a blocked evaluation for anything unplaced."""

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocationListStub
from nomadpy.models.jobs.dependency_wait import sentence
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import JobRef, Plan
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates, PlanAnnotations
from nomadpy.models.scheduling.precedence import AWAITS_RUNS
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.decision import ClassEligibility, Decision, blocked, reblocked
from nomadpy.scheduler.outcome import Outcome
from nomadpy.scheduler.placement.feasibility import Feasibility
from nomadpy.scheduler.snapshot import Snapshot

# An evaluation with one of these triggers was unblocked, and blocks again under the same ID.
_UNBLOCKED_TRIGGERS = frozenset({"queued-allocs", "max-plan-attempts"})


def conclude(
    evaluation: Evaluation,
    snapshot: Snapshot,
    job: Job | None,
    outcome: Outcome,
    *,
    now_ns: int,
    entropy: Entropy,
    dry_run: bool,
) -> Decision:
    """Return the decision. dry_run: omit the evaluations' snapshot index, as in a job plan response."""
    index = 0 if dry_run else snapshot.index
    for name, number in outcome.preemptions.items():
        known = outcome.updates.get(name, DesiredUpdates())
        outcome.updates[name] = msgspec.structs.replace(known, preemptions=number)
    annotated_evictions = outcome.evicted if evaluation.annotate_plan else []
    annotations = PlanAnnotations(
        desired_tg_updates=outcome.updates or None,
        preempted_allocs=[_stub(alloc) for alloc in annotated_evictions] or None,
    )
    finished = msgspec.structs.replace(
        evaluation,
        status="failed" if outcome.refusal else "complete",
        status_description=outcome.refusal or sentence(outcome.waits),
        deployment_id=outcome.deployment.id if outcome.deployment else evaluation.deployment_id,
        failed_tg_allocs=outcome.failed or None,
        plan_annotations=annotations,
        queued_allocations=outcome.queued or None,
        waits_for=outcome.waits or None,
        next_eval=outcome.follow_ups[0].id if outcome.follow_ups else evaluation.next_eval,
        snapshot_index=index,
        modify_time=now_ns,
    )
    new_evals = list(outcome.follow_ups)
    if outcome.failed or outcome.waits:
        eligibility = _eligibility(outcome.feasibilities)
        if outcome.quota and outcome.no_node and not eligibility.classes:
            # It may be waiting for both quota and node capacity.
            eligibility = ClassEligibility({}, escaped=True)
        if evaluation.triggered_by in _UNBLOCKED_TRIGGERS or evaluation.status == "blocked":
            finished = reblocked(
                finished,
                eligibility,
                outcome.failed,
                quota=outcome.quota,
                waits=outcome.waits,
                snapshot_index=index,
                now_ns=now_ns,
            )
            if outcome.refusal:
                text = f"{outcome.refusal}; {finished.status_description}"
                finished = msgspec.structs.replace(finished, status_description=text)
        else:
            waiting = blocked(
                evaluation,
                eligibility,
                outcome.failed,
                quota=outcome.quota,
                waits=outcome.waits,
                snapshot_index=index,
                now_ns=now_ns,
                entropy=entropy,
            )
            finished = msgspec.structs.replace(finished, blocked_eval=waiting.id)
            new_evals.append(waiting)
    evaluations = [finished, *new_evals]
    if outcome.awaits_runs and not (outcome.refusal or outcome.waits):
        evaluations = [
            msgspec.structs.replace(row, status_description=AWAITS_RUNS)
            if row.failed_tg_allocs
            else row
            for row in evaluations
        ]
    return Decision(
        plan=_plan(evaluation, snapshot, job, outcome, evaluations),
        evaluations=evaluations,
        annotations=annotations,
        failed_tg_allocs=outcome.failed,
        queued=outcome.queued,
        waits=outcome.waits,
        resizes=outcome.resizes,
    )


def _plan(
    evaluation: Evaluation,
    snapshot: Snapshot,
    job: Job | None,
    outcome: Outcome,
    evaluations: list[Evaluation],
) -> Plan | None:
    changes = outcome.placements or outcome.stops or outcome.deployment_updates
    if not changes and not outcome.new_deployment:
        return None
    reference = None
    if job is not None and outcome.placements:
        reference = JobRef(namespace=job.namespace, job_id=job.id, version=job.version)
    return Plan(
        eval_id=evaluation.id,
        priority=evaluation.priority,
        snapshot_index=snapshot.index,
        all_at_once=job.all_at_once if job is not None else False,
        job=reference,
        placements=outcome.placements,
        stops=list(outcome.stops.values()),
        deployment=outcome.deployment if outcome.new_deployment else None,
        deployment_updates=outcome.deployment_updates,
        evaluations=evaluations,
    )


def _stub(alloc: Allocation) -> AllocationListStub:
    """Describe an allocation that would be preempted, for a job plan response."""
    return AllocationListStub(
        id=alloc.id,
        eval_id=alloc.eval_id,
        name=alloc.name,
        namespace=alloc.namespace,
        node_id=alloc.node_id,
        node_name=alloc.node_name,
        job_id=alloc.job_id,
        job_type=alloc.job.type if alloc.job else "",
        job_version=alloc.job.version if alloc.job else 0,
        task_group=alloc.task_group,
        desired_status="evict",
        client_status=alloc.client_status,
        create_index=alloc.create_index,
        modify_index=alloc.modify_index,
        create_time=alloc.create_time,
        modify_time=alloc.modify_time,
    )


def _eligibility(feasibilities: list[Feasibility]) -> ClassEligibility:
    """A class is eligible when one of the groups that failed could run on it."""
    classes: dict[str, bool] = {}
    escaped = False
    for feasibility in feasibilities:
        escaped = escaped or feasibility.escaped
        for name, eligible in feasibility.eligibility.items():
            classes[name] = classes.get(name, False) or eligible
    return ClassEligibility(classes, escaped)
