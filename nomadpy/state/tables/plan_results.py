"""Commit plans in one transaction: placements, in-place updates, stops, the deployment and evaluations.

The plan applier has already checked them. A plan that can no longer be applied, because its job was purged or its quota was
used up, is skipped without affecting the rest of the batch. Source: UpsertPlanResults in nomad/state/state_store.go of Nomad.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation, AllocDeploymentStatus
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_ports import CLAIMS_FORMAT
from nomadpy.models.scheduling.plan import AllocStop, Plan
from nomadpy.models.statuses import CLIENT_TERMINAL, DEPLOYMENT_TERMINAL, DESIRED_TERMINAL
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import deployments, evals, host_volumes, jobs, port_claims, quotas


def upsert(tx: Transaction, plans: Iterable[Plan]) -> list[str]:
    """Commit plans in order. For each, return "" or the reason that it was skipped."""
    return [_launch(tx, plan) if plan.tasks else _upsert(tx, plan) for plan in plans]


def launch_refusal(state: Reads, plan: Plan) -> str:
    """Return why a framework's plan cannot be launched, ignoring node capacity, or ""."""
    for alloc in plan.placements:
        if alloc.job is None or state.node_pool(alloc.job.node_pool) is None:
            return "the framework's node pool does not exist"
        if state.log_format() >= CLAIMS_FORMAT and (
            clashes := port_claims.conflicts(state, alloc.job)
        ):
            return "; ".join(clashes)
    for refusal in state.schema.hooks.launch_refusals:
        if reason := refusal(state, plan):
            return reason
    return quotas.over(state, plan)


def _launch(tx: Transaction, plan: Plan) -> str:
    """Store the tasks of a framework, each with its job and its allocation."""
    if reason := launch_refusal(tx, plan):
        return reason
    for task, alloc in zip(plan.tasks, plan.placements, strict=True):
        assert alloc.job is not None
        tx.put(schema.ALLOCS, alloc.id, _new(tx, alloc, jobs.register(tx, alloc.job), None))
        for hook in tx.schema.hooks.on_launch:
            hook(tx, task)
    evals.upsert(tx, plan.evaluations)
    return ""


def _upsert(tx: Transaction, plan: Plan) -> str:
    job = None
    if plan.job is not None:
        key = (plan.job.namespace, plan.job.job_id)
        job = tx.job_version(*key, plan.job.version)
        if job is None and plan.placements:
            return f'job "{plan.job.job_id}" has no version {plan.job.version}'
    strays = [alloc.id for alloc in plan.placements if alloc.job is None and job is None]
    if strays:
        return f'allocation "{strays[0]}" belongs to no job'
    reason = quotas.over(tx, plan) or port_claims.placement_conflict(tx, plan.placements)
    if reason:
        return reason
    if plan.deployment is not None:
        deployments.upsert_from_plan(tx, plan.deployment)
    for update in plan.deployment_updates:
        deployment = tx.deployment(update.deployment_id)
        # It may have finished since the plan was computed, which makes the update obsolete.
        if deployment is not None and deployment.status not in DEPLOYMENT_TERMINAL:
            deployments.set_status(tx, update.deployment_id, update.status, update.description)
    for stop in plan.stops:
        _stop(tx, stop)
    _place_all(tx, plan.placements, job)
    host_volumes.claim(tx, plan.placements, job)
    evals.upsert(tx, plan.evaluations)
    return ""


def _place_all(tx: Transaction, placements: Iterable[Allocation], job: Job | None) -> None:
    """Apply placements in order. Independent new allocations are inserted in bulk, because a plan can have thousands."""
    present = tx.rows(schema.ALLOCS).get
    batch: dict[str, Allocation] = {}
    for alloc in placements:
        if (
            alloc.job is None
            and not alloc.previous_allocation
            and alloc.preempted_allocations is None
            and alloc.deployment_status is None
            and alloc.id not in batch
            and present(alloc.id) is None
        ):
            batch[alloc.id] = _new(tx, alloc, job, None)
            continue
        tx.insert(schema.ALLOCS, batch)
        batch = {}
        _place(tx, alloc, job)
        present = tx.rows(schema.ALLOCS).get
    tx.insert(schema.ALLOCS, batch)


def _new(
    tx: Transaction, alloc: Allocation, job: Job | None, health: AllocDeploymentStatus | None
) -> Allocation:
    return msgspec.structs.replace(
        alloc,
        job=job,
        desired_status=alloc.desired_status or "run",
        client_status=alloc.client_status or "pending",
        deployment_status=health,
        create_index=tx.index,
        modify_index=tx.index,
        alloc_modify_index=tx.index,
        create_time=tx.now_ns,
        modify_time=tx.now_ns,
    )


def _stop(tx: Transaction, stop: AllocStop) -> None:
    alloc = tx.alloc(stop.alloc_id)
    if alloc is None:
        return
    if stop.desired_status == "run" and alloc.desired_status in DESIRED_TERMINAL:
        # It was evicted after the plan was computed, and an update that keeps it running must not revive it.
        return
    status = alloc.client_status
    if stop.client_status and status not in CLIENT_TERMINAL:
        status = stop.client_status
    tx.put(
        schema.ALLOCS,
        alloc.id,
        msgspec.structs.replace(
            alloc,
            desired_status=stop.desired_status,
            desired_description=stop.description,
            client_status=status,
            followup_eval_id=stop.followup_eval_id or alloc.followup_eval_id,
            modify_index=tx.index,
            alloc_modify_index=tx.index,
            modify_time=tx.now_ns,
        ),
    )


def _place(tx: Transaction, alloc: Allocation, planned: Job | None) -> None:
    existing = tx.alloc(alloc.id)
    health = alloc.deployment_status
    if health is not None and (existing is None or health != existing.deployment_status):
        health = msgspec.structs.replace(health, modify_index=tx.index)
    if existing is None:
        stored = _new(tx, alloc, _shared(tx, alloc, planned), health)
    else:
        # The scheduler sets only lost and unknown. The client owns all other statuses, and terminal ones are final.
        marked = (
            alloc.client_status in ("lost", "unknown")
            and existing.client_status not in CLIENT_TERMINAL
        )
        stored = msgspec.structs.replace(
            alloc,
            job=_shared(tx, alloc, planned),
            client_status=alloc.client_status if marked else existing.client_status,
            client_description=(
                alloc.client_description if marked else existing.client_description
            ),
            # A migration may have been requested since the plan was made.
            desired_transition=existing.desired_transition,
            task_states=existing.task_states,
            network_status=existing.network_status,
            deployment_status=health,
            next_allocation=existing.next_allocation,
            create_index=existing.create_index,
            modify_index=tx.index,
            alloc_modify_index=tx.index,
            create_time=existing.create_time,
            modify_time=tx.now_ns,
        )
    tx.put(schema.ALLOCS, stored.id, stored)
    if existing is None:
        _link(tx, stored)


def _shared(tx: Transaction, alloc: Allocation, planned: Job | None) -> Job | None:
    """Return the shared object for the job version, because a plan can carry its own copy of an older one."""
    if alloc.job is None:
        return planned
    alloc_job = alloc.job
    candidates = [planned, tx.job_version(alloc_job.namespace, alloc_job.id, alloc_job.version)]
    candidates += [
        known.job
        for known in (tx.alloc(alloc.id), tx.alloc(alloc.previous_allocation))
        if known is not None
    ]
    for job in candidates:
        if job is not None and _version(job) == _version(alloc_job):
            return job
    return alloc_job


def _version(job: Job) -> tuple[str, str, int, int]:
    return (job.namespace, job.id, job.version, job.create_index)


def _link(tx: Transaction, placed: Allocation) -> None:
    previous = tx.alloc(placed.previous_allocation) if placed.previous_allocation else None
    if previous is not None:
        tx.put(
            schema.ALLOCS,
            previous.id,
            msgspec.structs.replace(
                previous,
                next_allocation=placed.id,
                modify_index=tx.index,
                modify_time=tx.now_ns,
            ),
        )
    for alloc_id in placed.preempted_allocations or []:
        evicted = tx.alloc(alloc_id)
        if evicted is not None:
            tx.put(
                schema.ALLOCS,
                alloc_id,
                msgspec.structs.replace(
                    evicted,
                    preempted_by_allocation=placed.id,
                    modify_index=tx.index,
                    modify_time=tx.now_ns,
                ),
            )
