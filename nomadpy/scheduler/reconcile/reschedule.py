"""Decide whether and when to reschedule a failed allocation, based on attempts, intervals, and backoff."""

from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from nomadpy.jobspec.canonical import defaults
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    RescheduleEvent,
    RescheduleTracker,
    TaskState,
)
from nomadpy.models.allocations.handover import has_started
from nomadpy.models.allocations.outcome import has_rejected_outputs
from nomadpy.models.allocations.task_failure import has_temporary_start_error
from nomadpy.models.jobs.job import Job, ReschedulePolicy, TaskGroup
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.runtime.units import CLOCK_TOLERANCE, SECOND

# A replacement that is due within this window is placed now instead of by another evaluation.
_IMMEDIATE_WINDOW_NS = 1_000_000_000
# Failed allocations that are due within this of each other share one follow-up evaluation.
_FOLLOW_UP_WINDOW_NS = 5_000_000_000
# These job types have no policy of their own, so they use the service or batch defaults.
_ON_NODES = {
    kind: msgspec.convert(defaults.reschedule_policy(like), ReschedulePolicy)
    for kind, like in (("system", "service"), ("sysbatch", "batch"))
}
# Work that has not run is safe to try again, whatever its policy says about repeating it.
_UNSTARTED = ReschedulePolicy(
    attempts=3,
    interval=3600 * SECOND,
    delay=5 * SECOND,
    delay_function="exponential",
    max_delay=3600 * SECOND,
)
# An unlimited policy needs its events only to know how far the delay has grown. Forty doublings are never reached.
_MAX_EVENTS = 40


class Reschedule(NamedTuple):
    """A reschedule decision. If `eligible` is set, the policy allows a replacement at `when_ns`."""

    eligible: bool
    when_ns: int


def policy_of(job: Job, group: TaskGroup) -> ReschedulePolicy | None:
    """Return a group's effective reschedule policy, or None if failed allocations are never replaced."""
    return _ON_NODES.get(job.type, group.reschedule_policy)


def next_attempt(
    alloc: Allocation, policy: ReschedulePolicy | None, evaluation_id: str, now_ns: int
) -> int | None:
    """Return when to replace a failed allocation: 0 for this evaluation, None for never, or the earliest time."""
    reschedule = next_reschedule(alloc, policy)
    if not reschedule.eligible:
        return None
    if (
        alloc.followup_eval_id == evaluation_id
        or reschedule.when_ns - now_ns <= _IMMEDIATE_WINDOW_NS
    ):
        return 0
    return reschedule.when_ns


def delay(
    waiting: Iterable[tuple[Allocation, int]], follow_up: Callable[[int], Evaluation]
) -> list[AllocStop]:
    """Return the updates that link each failed allocation to the evaluation that will replace it.

    follow_up: creates an evaluation for a given time. Allocations that are due together share one.
    """
    marks: list[AllocStop] = []
    window_end, current = -1, ""
    for alloc, when_ns in sorted(waiting, key=lambda pair: (pair[1], pair[0].id)):
        if when_ns > window_end:
            window_end, current = when_ns + _FOLLOW_UP_WINDOW_NS, follow_up(when_ns).id
        marks.append(
            AllocStop(
                alloc_id=alloc.id,
                node_id=alloc.node_id,
                desired_status="run",
                followup_eval_id=current,
            )
        )
    return marks


def next_reschedule(alloc: Allocation, policy: ReschedulePolicy | None) -> Reschedule:
    """Return whether and when a failed allocation can be replaced."""
    policy = _policy_for(alloc, policy)
    if policy is None or (not policy.unlimited and policy.attempts <= 0):
        return Reschedule(False, 0)
    if has_rejected_outputs(alloc):
        return Reschedule(False, 0)
    failed_at = fail_time(alloc)
    when_ns = failed_at + _delay(policy, _events(alloc), failed_at)
    if policy.unlimited:
        return Reschedule(True, when_ns)
    recent = [
        event for event in _events(alloc) if event.reschedule_time > failed_at - policy.interval
    ]
    return Reschedule(len(recent) < policy.attempts, when_ns)


def fail_time(alloc: Allocation) -> int:
    """Return when the allocation's last task finished, in nanoseconds, falling back to its modify time."""
    finish_times = [_finished_ns(state) for state in (alloc.task_states or {}).values()]
    finished_ns = max(finish_times, default=0)
    # A node whose clock is ahead must not postpone the replacement.
    if 0 < alloc.modify_time < finished_ns - CLOCK_TOLERANCE:
        return alloc.modify_time
    return finished_ns or alloc.modify_time


def extended_tracker(
    alloc: Allocation, policy: ReschedulePolicy | None, now_ns: int
) -> RescheduleTracker:
    """Return the tracker for the allocation that replaces `alloc` now.

    A limited policy keeps the events within its interval, because it counts them.
    """
    events = _events(alloc)
    policy = _policy_for(alloc, policy)
    if policy is not None and not policy.unlimited:
        events = [event for event in events if event.reschedule_time > now_ns - policy.interval]
    event = RescheduleEvent(
        reschedule_time=now_ns, prev_alloc_id=alloc.id, prev_node_id=alloc.node_id
    )
    return RescheduleTracker(events=[*events, event][-_MAX_EVENTS:], last_reschedule="ok")


def penalty_nodes(alloc: Allocation) -> frozenset[str]:
    """Return the nodes where this allocation and its predecessors failed."""
    nodes = {event.prev_node_id for event in _events(alloc)}
    if alloc.client_status == "failed":
        nodes.add(alloc.node_id)
    return frozenset(nodes - {""})


def _policy_for(alloc: Allocation, policy: ReschedulePolicy | None) -> ReschedulePolicy | None:
    """Return _UNSTARTED for batch work that a temporary error kept from starting, unless its own policy allows more."""
    if alloc.job is None or alloc.job.type not in ("batch", "sysbatch"):
        return policy
    if policy is not None and (policy.unlimited or policy.attempts >= _UNSTARTED.attempts):
        return policy
    states = (alloc.task_states or {}).values()
    is_unstarted = not has_started(alloc) and any(map(has_temporary_start_error, states))
    return _UNSTARTED if is_unstarted else policy


def _finished_ns(state: TaskState) -> int:
    """Parse the finish time that the client reported. A malformed value is treated as missing."""
    try:
        return gotime.to_ns(state.finished_at or "")
    except ValueError:
        return 0


def _events(alloc: Allocation) -> list[RescheduleEvent]:
    tracker = alloc.reschedule_tracker
    return list(tracker.events or ()) if tracker else []


def _delay(policy: ReschedulePolicy, events: list[RescheduleEvent], failed_at: int) -> int:
    """Return the delay in ns before the next replacement.

    It grows with each replacement up to max_delay, and resets once a replacement has run longer than max_delay.
    Events do not record how long a replacement ran, but a gap of more than twice max_delay between two events
    implies it.
    """
    if policy.delay_function not in ("exponential", "fibonacci"):
        return policy.delay
    cap = policy.max_delay
    if cap and events and failed_at - events[-1].reschedule_time > cap:
        return policy.delay
    steps = 0
    for position in range(len(events) - 1, -1, -1):
        steps += 1
        since = (
            events[position].reschedule_time - events[position - 1].reschedule_time
            if position
            else 0
        )
        if cap and since > 2 * cap:
            break
    if policy.delay_function == "exponential":
        delay = policy.delay << steps
    else:
        delay, following = policy.delay, policy.delay
        for _ in range(steps):
            delay, following = following, delay + following
    return min(delay, cap) if cap else delay
