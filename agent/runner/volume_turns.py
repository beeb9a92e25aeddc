"""Decide whether a new allocation must wait until a stopping one has released their common host volumes. Pure."""

from collections.abc import Sequence

from nomadpy.jobspec.data_mounts import only_reads_host_paths
from nomadpy.models.allocations import handover
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import find_group
from nomadpy.models.jobs.shared_mounts import SHARED_KEY, lists_path
from nomadpy.models.nodes.host_volume import SINGLE_WRITER, WRITER, access_of, index_of, source_of


def waits_for_volume(
    alloc: Allocation, stopping: Allocation, predecessors: Sequence[Allocation]
) -> bool:
    """Return whether `alloc` would otherwise be a volume's second writer, where there was only one before."""
    contested = _written(alloc, with_shared=False) & _written(stopping, with_shared=True)
    if stopping.job_id != alloc.job_id and stopping.create_index < alloc.create_index:
        for previous in predecessors:
            # A predecessor that this update stopped was writing next to the other job until now.
            if previous.desired_description == handover.UPDATING and handover.has_started(previous):
                contested -= _written(previous, with_shared=True)
    return bool(contested)


def _written(alloc: Allocation, *, with_shared: bool) -> set[str]:
    """Return the host volumes that an allocation can write to, unless their access mode is multi-writer."""
    group = find_group(alloc.job, alloc.task_group)
    if group is None or not group.volumes:
        return set()
    mounts = [(task, mount) for task in group.tasks or () for mount in task.volume_mounts or ()]
    # An unmounted volume stands for the host paths that the group writes to.
    unmounted = group.volumes.keys() - {mount.volume for _, mount in mounts}
    names = set() if only_reads_host_paths(group) else unmounted
    for task, mount in mounts:
        is_shared = lists_path(task.meta, SHARED_KEY, mount.destination or "")
        if not mount.read_only and (with_shared or not is_shared):
            names.add(mount.volume or "")
    return {
        source_of(request, index_of(alloc.name))
        for name, request in group.volumes.items()
        if name in names and request.type != "csi" and not request.read_only
        if access_of(request) in (WRITER, SINGLE_WRITER)
    }
