"""The command for backups, restores and moves of host volumes."""

from __future__ import annotations

import msgspec

from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.scheduling.evaluation import Evaluation


class HostVolumeOperationSet(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=106
):
    """Replace a volume's operation if it is still `before`. With `node_id`, the volume is on that node from now on.

    `evaluations` reschedule the jobs of a recovered volume, since format 11.
    """

    namespace: str
    id: str
    before: VolumeOperation | None
    after: VolumeOperation
    restore_incomplete: bool | None = None
    node_id: str = ""
    node_pool: str = ""
    host_path: str = ""
    capacity_bytes: int = 0
    evaluations: list[Evaluation] = []
