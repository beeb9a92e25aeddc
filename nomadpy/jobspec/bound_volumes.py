"""Decide which host volumes a group stays with once it has written to them, although they are not `sticky`. Pure."""

from nomadpy.jobspec.children import PERIODIC
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import has_started
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest
from nomadpy.models.nodes.host_volume import (
    MULTI_WRITER,
    TaskGroupHostVolumeClaim,
    access_of,
    host_requests,
)
from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_names import find_volume

BOUND_VOLUMES_FORMAT = 16
"""The first log format in which every writer claims its volume, and in which static volumes can be claimed."""
_STATIC = "static:"


def claim_owner(job: Job) -> str:
    """Return the job that holds a job's claims. Each run of a schedule continues with the data of the one before."""
    return job.parent_id if job.id.startswith(f"{job.parent_id}{PERIODIC}") else job.id


def bound_requests(job: Job, group: TaskGroup) -> list[VolumeRequest]:
    """Return the requests that bind a group to a volume.

    A system job uses each node's own volume, and dispatched runs are independent of each other.
    """
    is_independent = job.type == "batch" and job.parent_id and claim_owner(job) == job.id
    if not group.volumes or job.type not in ("service", "batch") or is_independent:
        return []
    return [
        request
        for request in host_requests(group)
        if not (request.sticky or request.read_only or access_of(request) == MULTI_WRITER)
        and not _is_only_read(group, request)
    ]


def _is_only_read(group: TaskGroup, request: VolumeRequest) -> bool:
    mounts = [
        mount
        for task in group.tasks or ()
        for mount in task.volume_mounts or ()
        if (group.volumes or {}).get(mount.volume or "") is request
    ]
    return bool(mounts) and all(mount.read_only for mount in mounts)


def claimable_id(node: Node, namespace: str, source: str, log_format: int) -> str:
    """Return the ID under which a node's volume is claimed, or "" if it has none or it holds no data, like a socket."""
    volume = find_volume(node.host_volumes, namespace, source)
    if volume is None or volume.id:
        return volume.id if volume else ""
    if log_format < BOUND_VOLUMES_FORMAT or why_not_data(volume.path, ""):
        return ""
    return f"{_STATIC}{node.id}:{source}"


def was_never_used(claim: TaskGroupHostVolumeClaim, holder: Allocation | None) -> bool:
    """Whether the claim's only holder so far ended without starting a task. A lost one may have, unobserved."""
    return (
        holder is not None
        and holder.create_index == claim.create_index
        and holder.client_status in ("complete", "failed")
        and not has_started(holder)
    )


def node_of_static(volume_id: str) -> str:
    """Return the node in a static volume's `claimable_id`, or "" for a dynamic volume."""
    return volume_id.split(":")[1] if volume_id.startswith(_STATIC) else ""
