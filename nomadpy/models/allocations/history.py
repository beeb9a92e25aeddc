"""Sort ended batch allocations by the job that owns their runs, so that the latest few can be read without the rest."""

from enum import IntEnum

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.outcome import has_rejected_outputs
from nomadpy.models.jobs.job import Job

HistoryKey = tuple[str, str, str]
"""A namespace, the ID of a parent job or a plain batch job, and a group."""


class Phase(IntEnum):
    """How an allocation ended. ENDED is `complete` or `lost`.

    REJECTED: it failed only because of its outputs, which says nothing about its node.
    """

    ENDED = 1
    FAILED = 2
    REJECTED = 3


_RUN_KINDS = ("/dispatch-", "/periodic-", "/retry-")
_PHASES = {"complete": Phase.ENDED, "lost": Phase.ENDED, "failed": Phase.FAILED}


def owner_of(job: Job) -> str:
    """Return the ID of the job whose history includes this job's allocations.

    The ID of a dispatched or periodic child extends its parent's. A one-off command runs something else, so it has its own.
    """
    if not job.parent_id or not job.id.startswith(job.parent_id):
        return job.id
    return job.parent_id if job.id.startswith(_RUN_KINDS, len(job.parent_id)) else job.id


def history_key(job: Job, group: str) -> HistoryKey:
    """Return the history that a group's allocations belong to."""
    return job.namespace, owner_of(job), group


def live_owner(alloc: Allocation) -> tuple[str, str] | None:
    """Return the namespace and owner of a batch allocation that has not ended, or None."""
    job = alloc.job
    if job is None or job.type != "batch" or alloc.client_status in _PHASES:
        return None
    return alloc.namespace, owner_of(job) if job.parent_id else job.id


def place_in_history(alloc: Allocation) -> tuple[Phase, str, str, str, int, str] | None:
    """Return an ended batch allocation's sort key: its phase, its history and its age."""
    job = alloc.job
    phase = _PHASES.get(alloc.client_status)
    if phase is None or job is None or job.type != "batch":
        return None
    if phase is Phase.FAILED and has_rejected_outputs(alloc):
        phase = Phase.REJECTED
    return phase, alloc.namespace, owner_of(job), alloc.task_group, alloc.create_index, alloc.id


def place_on_node(alloc: Allocation) -> tuple[object, ...] | None:
    """Like `place_in_history`, but by node first."""
    place = place_in_history(alloc) if alloc.client_status in _PHASES else None
    return None if place is None else (alloc.node_id, *place)
