"""Whether a batch allocation did its work, and if not, why. Run results store these descriptions."""

from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import is_unreplaced
from nomadpy.models.allocations.task_failure import last_failure
from nomadpy.models.allocations.terminal_status import server_terminal

_TIMED_OUT = "allocation exceeded max_run_duration"
OUTPUTS_REJECTED = "Some outputs were rejected: "
"""The start of the client's description of an allocation whose tasks succeeded, but wrote what cannot be stored."""


class Cause(NamedTuple):
    """A reason, when it arose, and the allocation and task that it is about."""

    text: str
    time_ns: int = 0
    alloc_id: str = ""
    task: str = ""


def has_finished(alloc: Allocation) -> bool:
    """Return whether a batch allocation has ended and must not be replaced.

    An allocation that was evicted, migrated, or stopped is also marked complete if its tasks obeyed the signal. It
    counts as finished only if its main tasks exited on their own before the signal arrived.
    """
    if alloc.client_status != "complete":
        return False
    if not server_terminal(alloc):
        return True
    lifecycles = (
        alloc.allocated_resources.task_lifecycles if alloc.allocated_resources else None
    ) or {}
    main = [
        {event.type for event in state.events or ()}
        for name, state in (alloc.task_states or {}).items()
        if lifecycles.get(name) is None
    ]
    return bool(main) and all("Terminated" in seen and "Killing" not in seen for seen in main)


def has_timed_out(alloc: Allocation) -> bool:
    """Whether `max_run_duration` stopped the allocation. As in Nomad, its status is still `complete`."""
    return alloc.client_description == _TIMED_OUT


def has_rejected_outputs(alloc: Allocation) -> bool:
    """Whether the allocation failed only because of what it wrote, which running it again would not change."""
    return alloc.client_description.startswith(OUTPUTS_REJECTED)


def has_succeeded(alloc: Allocation) -> bool:
    """Whether a batch allocation did all of its work."""
    return has_finished(alloc) and not has_timed_out(alloc)


def end_of(alloc: Allocation) -> Cause:
    """Return why an allocation ended without finishing its work."""
    if alloc.client_status == "lost" or is_unreplaced(alloc):
        return Cause(f'node "{alloc.node_name}" was lost', alloc.modify_time, alloc.id)
    if alloc.desired_status == "evict":
        return Cause("preempted by a job with a higher priority", alloc.modify_time, alloc.id)
    failures = [
        Cause(f'task "{name}" {failure.text}', failure.time_ns, alloc.id, name)
        for name, state in sorted((alloc.task_states or {}).items())
        if state.failed and (failure := last_failure(state))
    ]
    if failures:
        return min(failures, key=lambda cause: cause.time_ns)
    text = alloc.client_description
    if text != _TIMED_OUT:
        stopped = alloc.client_status != "failed"
        detail = alloc.desired_description if stopped else text
        text = f"allocation {'was stopped' if stopped else 'failed'}: {detail}".removesuffix(": ")
    return Cause(text, alloc.modify_time, alloc.id)
