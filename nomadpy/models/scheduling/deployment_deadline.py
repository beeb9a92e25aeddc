"""Compute a deployment's progress deadline, excluding time spent downloading images and artifacts.

A group's clock starts when its first allocation is placed, restarts whenever one becomes healthy, and pauses during downloads.
"""

from __future__ import annotations

from collections.abc import Iterable

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.download_status import fetch_of
from nomadpy.models.scheduling.deployment import DeploymentState


def after_fetch(state: DeploymentState, began_ns: int, now_ns: int) -> int:
    """Return the group's deadline (unix ns) if a fetch that began at `began_ns` ends now; 0 when it has none.

    Where a fetch overlaps with one that ended before, it counts once: the clock's start has moved past that part. One that
    lies within a longer one counts twice, which a deployment may have.
    """
    deadline = gotime.to_ns(state.require_progress_by)
    if not deadline or not state.progress_deadline:
        return deadline
    started = deadline - state.progress_deadline
    used = max(0, began_ns - started)
    return max(deadline, now_ns + state.progress_deadline - used)


def deadline_of(state: DeploymentState, allocs: Iterable[Allocation], now_ns: int) -> int:
    """Return when the group must have made progress (unix ns), as it is to be seen now; 0 when it has no deadline.

    allocs: of the group, in this deployment.
    """
    deadline_ns = gotime.to_ns(state.require_progress_by) if state.progress_deadline else 0
    if not deadline_ns:
        return 0
    for alloc in allocs:
        began, _ = fetch_of(alloc)
        if began:
            deadline_ns = max(deadline_ns, after_fetch(state, began, now_ns))
    return deadline_ns
