"""Decide which allocations to replace while their node is up, but has long been unable to determine their state.

Their tasks may still be running, and cannot be stopped. So only work that is safe to run twice is replaced.
"""

from nomadpy.jobspec.docker_needs import writes_outside_allocation
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import has_container_data, keeps_disk
from nomadpy.models.allocations.lease import lease_s
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.nodes.dependencies import FAILED, reported_failures
from nomadpy.models.nodes.node import Node


def is_abandoned(alloc: Allocation, node: Node | None) -> bool:
    """Whether the allocation counts as lost, although its node is ready."""
    return any(
        failure.stage == FAILED and failure.hides(alloc) and _may_run_twice(alloc)
        for failure in reported_failures(node)
    )


def _may_run_twice(alloc: Allocation) -> bool:
    job, group = alloc.job, find_group(alloc.job, alloc.task_group)
    if job is None or group is None or job.type not in ("service", "batch"):
        return False
    has_data = keeps_disk(alloc) or has_container_data(alloc) or _has_volumes(group)
    return not (has_data or lease_s(alloc) or _forbids_replacement(group))


def _has_volumes(group: TaskGroup) -> bool:
    """Even a read-only CSI volume counts, because the end of an allocation detaches it."""
    requests = (group.volumes or {}).values()
    return any(request.type == "csi" or not request.read_only for request in requests) or any(
        writes_outside_allocation(task.config or {}) for task in group.tasks or ()
    )


def _forbids_replacement(group: TaskGroup) -> bool:
    keeps_when_disconnected = group.disconnect is not None and group.disconnect.replace is False
    return (
        keeps_when_disconnected
        or group.prevent_reschedule_on_lost
        or group.on_interruption == interruptions.FAIL
    )
