"""Find the volume that a running allocation could not start on again. Pure."""

from collections.abc import Sequence

from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.outcome import Cause
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import source_of
from nomadpy.models.nodes.volume_conflict import conflict_of, conflicted_ids
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.snapshot import Snapshot


def outdated_volume(snapshot: Snapshot, job: Job, allocs: Sequence[Allocation]) -> Cause | None:
    """Describe the first conflict of a host volume that one of the job's allocations runs on."""
    requests = {group.name: group.volumes for group in job.task_groups or () if group.volumes}
    for alloc in allocs:
        if alloc.task_group not in requests or alloc.client_status != "running":
            continue
        index = alloc_index(alloc)
        names = {source_of(request, index) for request in requests[alloc.task_group].values()}
        node = snapshot.node(alloc.node_id)
        for volume_id in conflicted_ids(node):
            volume = snapshot.host_volume(job.namespace, volume_id)
            if volume and volume.name in names and (conflict := conflict_of(node, volume_id)):
                text = f'volume "{volume.name}" {conflict.describe()}; see `nomadpy alerts`'
                return Cause(text, alloc_id=alloc.id)
    return None


def changes_conflicts(change: Change) -> bool:
    """Whether a change to a node starts or ends a conflict."""
    before, after = change.before, change.after
    if before is None or after is None or before.attributes == after.attributes:
        return False
    return conflicted_ids(before) != conflicted_ids(after)
