"""Decide which disks and tasks a power cut or a full volume reaches. The node's own records decide, whatever the servers order. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.agent.hooks.volume_mounts import source_of, uses, writes_to
from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.task_env import group_of
from nomadpy.agent.volumes.preview_disks import PreviewDisk
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN, is_chaos_preview_job
from nomadpy.runtime.errors import InvalidRequestError

_ONLY_PREVIEWS = "this fault can destroy data, so it runs only with `nomadpy chaos -preview`"


class PowerCut(NamedTuple):
    """The disks to cut, and the allocations to kill first."""

    disks: list[PreviewDisk]
    alloc_ids: list[str]


def plan_power_cut(
    targets: Sequence[Allocation], on_node: Sequence[Allocation], volumes: Sequence[VolumeRecord]
) -> PowerCut:
    """Include every allocation that shares a target's volumes. Raises InvalidRequestError."""
    records = {(volume.namespace, volume.name): volume for volume in volumes}
    disks: dict[tuple[str, str], PreviewDisk] = {}
    for alloc in targets:
        _require_preview(alloc)
        for name in _written_volumes(alloc):
            record = records.get((alloc.namespace, name))
            disk = PreviewDisk.holding(record.path) if record else None
            if not (record and disk and record.plugin_id == PREVIEW_DISK_PLUGIN):
                raise InvalidRequestError(
                    f'volume "{name}" is not a preview disk: {_ONLY_PREVIEWS}'
                )
            disks[alloc.namespace, name] = disk
    users = [
        alloc
        for alloc in on_node
        if any(alloc.namespace == namespace and uses(alloc, name) for namespace, name in disks)
    ]
    for alloc in users:
        _require_preview(alloc)
    # Concurrent cuts must lock their disks in the same order.
    return PowerCut([disks[key] for key in sorted(disks)], [alloc.id for alloc in users])


def _require_preview(alloc: Allocation) -> None:
    if not is_chaos_preview_job(alloc.job_id):
        raise InvalidRequestError(f'job "{alloc.job_id}" is not in a preview: {_ONLY_PREVIEWS}')


def _written_volumes(alloc: Allocation) -> list[str]:
    requests = (group_of(alloc).volumes or {}).values()
    if any(request.type != "host" and not request.read_only for request in requests):
        raise InvalidRequestError("this fault does not apply to CSI volumes")
    names = [source_of(request, alloc.name) for request in requests]
    if written := [name for name in names if writes_to(alloc, name)]:
        return written
    raise InvalidRequestError("it writes to no volume")
