"""Compute a deployment's progress deadline, excluding time spent downloading images and artifacts.

A group's clock starts when its first allocation is placed, restarts whenever one becomes healthy, and pauses during downloads.
"""

from collections.abc import Iterable

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.download_status import fetch_of
from nomadpy.models.scheduling.deployment import DeploymentState


def after_fetch(state: DeploymentState, began_ns: int, now_ns: int) -> int:
    """Return the group's deadline (Unix ns) if a download that started at `began_ns` ends now, or 0 for none.

    Overlap with an earlier download counts once, because the clock's start has moved past it. A download contained in a
    longer one counts twice, which is acceptable.
    """
    deadline = gotime.to_ns(state.require_progress_by)
    if not deadline or not state.progress_deadline:
        return deadline
    started = deadline - state.progress_deadline
    used = max(0, began_ns - started)
    return max(deadline, now_ns + state.progress_deadline - used)


def deadline_of(state: DeploymentState, allocs: Iterable[Allocation], now_ns: int) -> int:
    """Return the group's current progress deadline (Unix ns), or 0 for none.

    allocs: the group's allocations in this deployment.
    """
    deadline_ns = gotime.to_ns(state.require_progress_by) if state.progress_deadline else 0
    if not deadline_ns:
        return 0
    for alloc in allocs:
        fetch_start_ns, _ = fetch_of(alloc)
        if fetch_start_ns:
            deadline_ns = max(deadline_ns, after_fetch(state, fetch_start_ns, now_ns))
    return deadline_ns
