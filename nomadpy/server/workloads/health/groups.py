"""Assess one task group from its allocations and from the scheduler's attempts to place the rest. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.jobspec.dependencies import BATCH_TYPES, COMPLETE
from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.handover import is_unreplaced
from nomadpy.models.allocations.outcome import Cause, end_of, has_succeeded
from nomadpy.models.allocations.sizes import pending_resize
from nomadpy.models.allocations.terminal_status import server_terminal
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.dependency_wait import SHOWN
from nomadpy.models.jobs.job import Job, TaskGroup, done_indexes
from nomadpy.models.jobs.resizing import wants_resizing
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.scheduler.reconcile.descriptions import RESCHEDULED
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.server.workloads.deployments.waits import unplaced_text
from nomadpy.server.workloads.health.allocations import WAITING_FOR_PORT, Condition, Inspector

_EVERY_NODE = ("system", "sysbatch")
QUEUED = "waiting for a free slot in the queue"


class GroupHealth(NamedTuple):
    """A group's state and counts. `current` is whether every desired allocation works and runs the job's latest version."""

    name: str
    state: str
    running: int
    desired: int
    cause: Cause | None
    current: bool


class Placement(NamedTuple):
    """What the scheduler could not place: the newest blocked evaluations first, and the number of queued allocations."""

    blocked: Sequence[Evaluation]
    queued: int
    stranded: str = ""
    """See `stranded_volume`."""


def assess_group(
    job: Job,
    group: TaskGroup,
    allocs: Sequence[Allocation],
    placement: Placement,
    inspector: Inspector,
) -> GroupHealth:
    """Return a group's health. `allocs` are all of its allocations, oldest first."""
    conditions = _conditions(job, group, allocs, inspector)
    kinds: dict[str, list[Condition]] = {}
    for _, condition in conditions:
        kinds.setdefault(condition.kind, []).append(condition)
    working, starting, waiting, suspect, broken, dead, finished = (
        kinds.get(kind, [])
        for kind in ("working", "starting", "waiting", "suspect", "broken", "dead", "finished")
    )
    desired = group.count
    if job.type in _EVERY_NODE and desired:
        desired = len(conditions) + placement.queued
    if job.type in BATCH_TYPES:
        desired = max(0, desired - len(finished) - len(done_indexes(job, group)))
    placed = len(working) + len(starting) + len(waiting) + len(suspect) + len(broken)
    up = len(working) + sum(condition.running for condition in starting)
    running = min(desired, up + sum(condition.running for condition in broken))
    latest = sum(
        condition.kind == "working" and same_version(alloc.job, job)
        for alloc, condition in conditions
    )

    def result(state: str, cause: Cause | None = None) -> GroupHealth:
        return GroupHealth(group.name, state, running, desired, cause, latest >= desired)

    if not group.count:
        return result(states.HEALTHY)
    # A system job's blocked evaluation can outlive the node that it was waiting for.
    complete = job.type in _EVERY_NODE and conditions and not placement.queued
    unplaced = None if complete else _unplaced(job, group, allocs, placement)
    if dead and placed >= desired:
        dead = [
            condition
            for alloc, condition in conditions
            if condition.kind == "dead" and _awaits_promotion(job, alloc)
        ]
    if cause := _newest(broken + dead):
        return result(states.DEGRADED if up else states.FAILING, cause)
    if suspect:
        # Not failing, because only the agent may have stopped.
        return result(states.DEGRADED, _newest(suspect))
    if unplaced is None and (cause := _awaited_run(job, group, allocs)):
        return result(states.DEGRADED if up else states.FAILING, cause)
    if cause := _newest(waiting):
        return result(states.DEGRADED if up else states.BLOCKED, cause)
    if unplaced is not None:
        state, cause = unplaced
        if working and len(working) >= desired and _awaits_only_completion(placement):
            state = states.DEPLOYING
        if state == states.BLOCKED and (working or starting):
            # A batch job that is larger than the cluster is expected to run in waves.
            state = states.HEALTHY if job.type == "batch" else states.DEGRADED
        return result(state, cause)
    if len(working) < desired:
        return result(states.DEPLOYING, _newest(starting))
    if (cause := _newest(starting)) and cause.text.startswith(WAITING_FOR_PORT):
        # A canary's deployment does not know what it is waiting for.
        return result(states.DEPLOYING, cause)
    for alloc, condition in conditions if any(map(wants_resizing, group.tasks or ())) else ():
        if condition.kind == "working" and (text := pending_resize(alloc)):
            return result(states.DEGRADED, Cause(text, alloc.modify_time, alloc.id))
    return result(states.HEALTHY)


def _conditions(
    job: Job, group: TaskGroup, allocs: Sequence[Allocation], inspector: Inspector
) -> list[tuple[Allocation, Condition]]:
    """Return the allocations that currently fill the group's slots, with their conditions."""
    if job.type not in BATCH_TYPES:
        conditions = [
            (alloc, inspector.condition(alloc, group))
            for alloc in allocs
            if not (server_terminal(alloc) or _is_replaced(alloc) or is_unreplaced(alloc))
        ]
        conditions = [pair for pair in conditions if pair[1].kind != "finished"]
        if job.type == "system":
            return list({pair[0].node_id: pair for pair in conditions}.values())
        # After scaling down, a disconnected allocation stays until it expires, but it fills no slot.
        connected = [pair for pair in conditions if pair[0].client_status != "unknown"]
        working = sum(condition.kind == "working" for _, condition in connected)
        return connected if working >= group.count else conditions
    if job.type == "sysbatch":
        newest = {alloc.node_id: alloc for alloc in allocs}
    else:
        newest = {alloc.name: alloc for alloc in allocs if alloc_index(alloc) < group.count}
    conditions = []
    for alloc in newest.values():
        if is_unreplaced(alloc):
            continue
        if not server_terminal(alloc):
            condition = inspector.condition(alloc, group)
        elif has_succeeded(alloc):
            condition = Condition("finished")
        elif _awaits_retry(job, alloc):
            continue
        elif job.status == "dead" or alloc.client_status == "failed":
            condition = Condition("dead", cause=end_of(alloc))
        else:
            continue
        finished = condition.kind in ("dead", "finished")
        # The result of an earlier version does not count while the job is being run again.
        if not finished or job.status == "dead" or same_version(alloc.job, job):
            conditions.append((alloc, condition))
    return conditions


def _is_replaced(alloc: Allocation) -> bool:
    """An allocation that reconnects and is kept still refers to its stopped replacement."""
    return bool(alloc.next_allocation) and alloc.client_status not in ("pending", "running")


def _awaits_retry(job: Job, alloc: Allocation) -> bool:
    """Whether a failed batch allocation has an attempt left that is waiting for a node."""
    is_due = alloc.desired_description == RESCHEDULED and not alloc.next_allocation
    return is_due and job.type == "batch" and job.status != "dead"


def _awaited_run(job: Job, group: TaskGroup, allocs: Sequence[Allocation]) -> Cause | None:
    """Explain a run that is not repeated, because it may still be running on a node that is down."""
    for alloc in allocs if job.type == "batch" and job.parent_id else ():
        if alloc.task_group == group.name and is_unreplaced(alloc):
            text = (
                f'it may still be running on node "{alloc.node_name}", which is down; '
                f"if that host is off, run `nomadpy node lost {alloc.node_id[:8]}`"
            )
            return Cause(text, alloc.modify_time, alloc.id)
    return None


def _awaits_promotion(job: Job, alloc: Allocation) -> bool:
    """A canary that has been healthy no longer fails its deployment, and the old version fills its slot."""
    status = alloc.deployment_status
    return bool(status and status.canary and status.healthy) and same_version(alloc.job, job)


def _newest(conditions: Sequence[Condition]) -> Cause | None:
    causes = [condition.cause for condition in conditions if condition.cause is not None]
    return max(causes, key=lambda cause: (cause.time_ns, cause.alloc_id), default=None)


def _unplaced(
    job: Job, group: TaskGroup, allocs: Sequence[Allocation], placement: Placement
) -> tuple[str, Cause] | None:
    for evaluation in placement.blocked:
        if group.name in (evaluation.failed_tg_allocs or ()):
            text = _displaced(job, allocs) + unplaced_text(evaluation, group.name)
            return states.BLOCKED, Cause(placement.stranded or text, evaluation.create_time)
        waits = [wait for wait in evaluation.waits_for or () if wait.group in ("", group.name)]
        if any(wait.condition == "place" for wait in waits):
            return states.DEPLOYING, Cause(QUEUED, evaluation.create_time)
        if waits:
            text = "waiting for " + ", ".join(wait.text for wait in waits[:SHOWN])
            # Groups that start in order are part of a normal deployment.
            within_job = all(
                wait.job in ("", job.id) and wait.namespace in ("", job.namespace) for wait in waits
            )
            return states.DEPLOYING if within_job else states.BLOCKED, Cause(
                text, evaluation.create_time
            )
    return None


def _awaits_only_completion(placement: Placement) -> bool:
    """Waiting for a batch job, such as a migration, is part of a normal update."""
    return all(
        not evaluation.failed_tg_allocs
        and all(wait.condition == COMPLETE for wait in evaluation.waits_for or ())
        for evaluation in placement.blocked
    )


def _displaced(job: Job, allocs: Sequence[Allocation]) -> str:
    """Return what took away the allocation that now needs a node, as the start of a reason."""
    for alloc in reversed(allocs):
        if alloc.next_allocation or not same_version(alloc.job, job):
            continue
        lost = alloc.client_status == "lost" and job.type not in _EVERY_NODE
        if (
            lost
            or is_unreplaced(alloc)
            or alloc.desired_status == "evict"
            or _awaits_retry(job, alloc)
        ):
            return f"{end_of(alloc).text}; "
        if alloc.desired_transition is not None and alloc.desired_transition.migrate:
            return f'migrating from node "{alloc.node_name}"; '
    return ""
