"""Decide whether an interruption explains a failure in a group with `on_interruption = "recover"`. Pure.

Such a group may be a one-off command, whose own failure is final, or a worker that exits when it loses its database.
Timing tells them apart: the worker fails soon after it was started again, or while part of its stack is interrupted.
"""

from collections.abc import Iterable

from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.reconcile.descriptions import LOST, MIGRATING
from nomadpy.scheduler.reconcile.reschedule import fail_time
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.state.engine.snapshot import Snapshot

AFTERMATH_NS = 300 * SECOND
"""How long an interruption explains failures. It exceeds Linux's TCP connect timeout of 127 seconds."""
DETECTION_NS = 120 * SECOND
"""How long after an interruption the servers may first detect it."""
_ESTABLISHED_NS = 10 * SECOND
"""A first run that fails sooner than this never worked, so only an interruption while it was starting explains it."""
_DELAY_STEP_NS = 5 * SECOND
_MAX_DELAY_NS = 120 * SECOND


def is_candidate(alloc: Allocation) -> bool:
    """Whether the allocation has failed, may recover, and has no replacement under way."""
    if alloc.client_status != "failed" or alloc.desired_status != "run" or alloc.next_allocation:
        return False
    if alloc.desired_transition is not None and alloc.desired_transition.force_reschedule:
        return False
    group = find_group(alloc.job, alloc.task_group)
    return (
        group is not None
        and interruptions.policy_of(alloc) == interruptions.RECOVER
        # A group that allows restarts has stated its own limit.
        and not (group.restart_policy and group.restart_policy.attempts)
    )


def recovery_time_ns(snapshot: Snapshot, alloc: Allocation) -> int | None:
    """Return when to replace a candidate, or None if no interruption explains its failure so far."""
    job = snapshot.job(alloc.namespace, alloc.job_id)
    if job is None or job.stop or not same_version(alloc.job, job):
        return None
    failed_ns = fail_time(alloc)
    ran_ns = failed_ns - min(_start_times_ns(alloc), default=failed_ns)
    earlier = [
        other
        for other in snapshot.allocs_by_job(job.namespace, job.id)
        if other.name == alloc.name
        and other.create_index < alloc.create_index
        and same_version(other.job, job)
    ]
    if ran_ns <= AFTERMATH_NS and any(map(_was_displaced, earlier)):
        retries = sum(alloc.modify_time - other.modify_time < 3600 * SECOND for other in earlier)
        return alloc.modify_time + min(max(1, retries) * _DELAY_STEP_NS, _MAX_DELAY_NS)
    suspects = _stack_allocations(snapshot, job)
    if any(_explains(suspect, alloc, failed_ns, ran_ns) for suspect in suspects):
        return alloc.modify_time + _DELAY_STEP_NS
    return None


def _start_times_ns(alloc: Allocation) -> list[int]:
    states = (alloc.task_states or {}).values()
    return [e.time for state in states for e in state.events or () if e.type == "Started"]


def _was_displaced(alloc: Allocation) -> bool:
    """Whether it was lost, migrated, or replaced by an earlier recovery attempt."""
    transition = alloc.desired_transition
    return alloc.desired_description in (LOST, MIGRATING) or bool(
        transition is not None and transition.force_reschedule and transition.reschedule
    )


def _stack_allocations(snapshot: Snapshot, job: Job) -> Iterable[Allocation]:
    stack = owning_stack(job)
    for member in snapshot.jobs(job.namespace) if stack else [job]:
        if owning_stack(member) == stack:
            yield from snapshot.allocs_by_job(member.namespace, member.id)


def _explains(suspect: Allocation, failed: Allocation, failed_ns: int, ran_ns: int) -> bool:
    times_ns = interruptions.interruption_times_ns(suspect)
    if suspect.desired_description in (LOST, MIGRATING):
        times_ns.append(suspect.modify_time)
    if ran_ns < _ESTABLISHED_NS:
        return any(
            failed.create_time <= time_ns <= failed_ns + _DELAY_STEP_NS for time_ns in times_ns
        )
    # An interruption of the allocation's own host would have reached it too, had it still been running.
    lead_ns = _DELAY_STEP_NS if suspect.node_id == failed.node_id else DETECTION_NS
    return any(-lead_ns <= failed_ns - time_ns <= AFTERMATH_NS for time_ns in times_ns)
