"""The values of a group's `on_interruption`, and how an allocation shows that it was interrupted."""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import find_group

RESTART = "restart"
"""The default: interrupted work starts again, and its restart and reschedule policies apply from then on."""
RECOVER = "recover"
"""Also replace an allocation that fails as a consequence of an interruption, and migrate without waiting in a drain."""
FAIL = "fail"
"""Interrupted work does not start again until a user runs the job."""
POLICIES = (RESTART, RECOVER, FAIL)

RESTART_REASON = "Interrupted by the host"
NOT_RECOVERED = "failed to recover task"
STOPPED_BY_DOCKER = (
    "The container was stopped by Docker or a Docker user, so it may not have finished its work"
)


def policy_of(alloc: Allocation) -> str:
    """Return the `on_interruption` of the allocation's group.

    RECOVER is for work that may never end. A run does end, so it is left to finish, and its own failure is final.
    """
    group = find_group(alloc.job, alloc.task_group)
    policy = (group.on_interruption if group else None) or RESTART
    is_run = alloc.job is not None and alloc.job.type == "batch" and bool(alloc.job.parent_id)
    return RESTART if is_run and policy == RECOVER else policy


def interruption_times_ns(alloc: Allocation) -> list[int]:
    """Return when the client found tasks stopped from outside. After a reboot, that is when the host returned."""
    return [
        event.time
        for state in (alloc.task_states or {}).values()
        for event in state.events or ()
        if event.restart_reason == RESTART_REASON
        or event.display_message.startswith(NOT_RECOVERED)
        or (event.details or {}).get("exit_message") == STOPPED_BY_DOCKER
    ]
