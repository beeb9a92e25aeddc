"""Decide the next action for an active deployment: none, evaluate the job, promote canaries, or
fail. Pure.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.health_events import is_out_of_retries
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import find_group
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.models.scheduling.deployment_deadline import deadline_of
from nomadpy.models.statuses import DEPLOYMENT_WAITING
from nomadpy.scheduler.reconcile.reschedule import next_reschedule, policy_of
from nomadpy.server.kernel.extensions import DeploymentGate, Hold
from nomadpy.state.engine.snapshot import Snapshot

FAILED_UNHEALTHY = "Failed due to unhealthy allocations"
FAILED_PROGRESS = "Failed due to progress deadline"
_HOLD_RECHECK_NS = 200_000_000
"""A gate can depend on any state, so a held deployment is polled."""


class Review(msgspec.Struct, frozen=True, kw_only=True):
    """The next action for one deployment.

    `fail` is the failure description, or "". `revert` means that a failed group has auto-revert
    enabled. `promote` means that all canaries are healthy and none needs manual promotion.
    `deadline_ns` is when to check again, or 0 for never.
    """

    fail: str = ""
    revert: bool = False
    promote: bool = False
    evaluate: bool = False
    deadline_ns: int = 0


def review(
    deployment: Deployment,
    allocs: Iterable[Allocation] = (),
    *,
    now_ns: int,
    seen: tuple[int, int],
) -> Review:
    """Review an active deployment and its `allocs`. `seen` holds the healthy and unhealthy counts
    at its last evaluation.
    """
    states = deployment.task_groups or {}
    if deployment.status == "paused" or deployment.status in DEPLOYMENT_WAITING:
        return Review()
    by_group = grouped(allocs)
    broken = [
        state
        for name, state in states.items()
        if state.unhealthy_allocs
        and (not state.progress_deadline or any(map(is_out_of_retries, by_group.get(name, ()))))
    ]
    if broken:
        return Review(fail=FAILED_UNHEALTHY, revert=any(state.auto_revert for state in broken))
    due: list[int] = []
    overdue: list[DeploymentState] = []
    for name, state in states.items():
        deadline = open_deadline(state, by_group.get(name, []), now_ns)
        if deadline:
            due.append(deadline)
            if deadline <= now_ns:
                overdue.append(state)
    if overdue:
        return Review(fail=FAILED_PROGRESS, revert=any(state.auto_revert for state in overdue))
    return Review(
        promote=promotes_itself(deployment, by_group),
        evaluate=tally(deployment) != seen,
        deadline_ns=min(due, default=0),
    )


def hold_of(
    gates: Iterable[DeploymentGate], snapshot: Snapshot, deployment: Deployment
) -> Hold | None:
    """Return the first gate's objection to a running deployment."""
    if deployment.status != "running":
        return None
    return next(filter(None, (gate(snapshot, deployment) for gate in gates)), None)


def with_hold(verdict: Review, hold: Hold | None, deployment: Deployment, now_ns: int) -> Review:
    """Return a review that respects a gate's objection."""
    if hold is None or verdict.fail:
        return verdict
    if hold.is_final:
        reverts = any(state.auto_revert for state in (deployment.task_groups or {}).values())
        return Review(fail=f"Failed because {hold.reason}", revert=reverts)
    return Review(deadline_ns=now_ns + _HOLD_RECHECK_NS)


def grouped(allocs: Iterable[Allocation]) -> dict[str, list[Allocation]]:
    """Return the allocations by task group."""
    by_group: dict[str, list[Allocation]] = {}
    for alloc in allocs:
        by_group.setdefault(alloc.task_group, []).append(alloc)
    return by_group


def open_deadline(state: DeploymentState, allocs: list[Allocation], now_ns: int) -> int:
    """Return when a group must have made progress, or 0: it is complete, waits for promotion, or has no deadline."""
    if not state.progress_deadline:
        return 0
    if waits_for_canaries(state):
        if state.healthy_allocs >= state.desired_canaries:
            # All were healthy once and are awaiting promotion. One that was lost since then gets a fresh
            # deadline.
            finished = [
                a.modify_time for a in allocs if _was_canary(state, a) and _ended_healthy(a)
            ]
            if healthy_canaries(state, allocs) >= state.desired_canaries or not finished:
                return 0
            return max(deadline_of(state, allocs, now_ns), max(finished) + state.progress_deadline)
    elif state.healthy_allocs >= state.desired_total:
        return 0
    return deadline_of(state, allocs, now_ns)


def waits_for_canaries(state: DeploymentState) -> bool:
    """Whether the group is blocked until its canaries are promoted."""
    return state.desired_canaries > 0 and not state.promoted


def healthy_canaries(state: DeploymentState, allocs: Iterable[Allocation]) -> int:
    """Return the number of live, healthy canaries in the group."""
    return sum(
        _was_canary(state, alloc) and not terminal(alloc) and is_healthy(alloc) for alloc in allocs
    )


def is_healthy(alloc: Allocation) -> bool:
    """Whether the allocation was found healthy for its deployment."""
    status = alloc.deployment_status
    return status is not None and status.healthy is True


def _was_canary(state: DeploymentState, alloc: Allocation) -> bool:
    return alloc.id in (state.placed_canaries or ())


def _ended_healthy(alloc: Allocation) -> bool:
    return terminal(alloc) and is_healthy(alloc)


def promotes_itself(deployment: Deployment, by_group: dict[str, list[Allocation]]) -> bool:
    """Whether to auto-promote now: every group with canaries has auto_promote and enough healthy
    canaries.

    Groups without canaries are ignored. One group that needs manual promotion blocks all of
    them, because they share a job version.
    """
    states = deployment.task_groups or {}
    canary_groups = {name: state for name, state in states.items() if state.desired_canaries > 0}
    return any(not state.promoted for state in canary_groups.values()) and all(
        state.auto_promote
        and (
            state.promoted
            or healthy_canaries(state, by_group.get(name, [])) >= state.desired_canaries
        )
        for name, state in canary_groups.items()
    )


def failed_allocs(allocs: Iterable[Allocation]) -> list[Allocation]:
    """Return the deployment's failed allocations that are still desired and have no replacement."""
    return [
        alloc
        for alloc in allocs
        if alloc.client_status == "failed"
        and alloc.desired_status == "run"
        and not alloc.next_allocation
    ]


def hopeless(deployment: Deployment, failed: list[Allocation]) -> Review | None:
    """Return the failure for a deployment that cannot succeed because a failed allocation will not
    be replaced.

    failed: see `failed_allocs`.
    """
    states = deployment.task_groups or {}
    for alloc in failed:
        state, group = states.get(alloc.task_group), find_group(alloc.job, alloc.task_group)
        transition = alloc.desired_transition
        if (
            alloc.job is None
            or group is None
            or state is None
            or state.healthy_allocs >= state.desired_total
            or is_healthy(alloc)
            or (transition is not None and transition.force_reschedule)
        ):
            continue
        if not next_reschedule(alloc, policy_of(alloc.job, group)).eligible:
            return Review(
                fail=(
                    f'Failed because allocation {alloc.id} of group "{group.name}" failed and has '
                    "no reschedule attempts left"
                ),
                revert=state.auto_revert,
            )
    return None


def is_done(deployment: Deployment) -> bool:
    """Whether every group has its desired healthy count, so that the scheduler only needs to
    complete the deployment.
    """
    return deployment.status == "running" and all(
        not waits_for_canaries(state) and state.healthy_allocs >= state.desired_total
        for state in (deployment.task_groups or {}).values()
    )


def tally(deployment: Deployment) -> tuple[int, int]:
    """Healthy and unhealthy allocations over all groups."""
    groups = (deployment.task_groups or {}).values()
    return sum(g.healthy_allocs for g in groups), sum(g.unhealthy_allocs for g in groups)
