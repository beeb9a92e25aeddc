"""Set aside a sticky or migrating ephemeral disk that no replacement took over, instead of deleting its only copy."""

import asyncio
import os
from pathlib import Path

from nomadpy.agent.alloc_dir.disk_migration import was_sent
from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.task_env import group_of
from nomadpy.agent.volumes.backups.overwritten import preserve
from nomadpy.agent.volumes.host_volume_plugins import MKDIR
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import is_retired
from nomadpy.models.nodes.volume_backup import ABANDONED, VolumeCopy
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.presence import is_dir

log = logs.get(__name__)


async def set_aside_if_abandoned(volumes: HostVolumes, alloc: Allocation, root: Path) -> None:
    """Call this before the directory of an allocation that keeps its disk is removed. Failures are logged."""
    is_batch = alloc.job is not None and alloc.job.type in ("batch", "sysbatch")
    if is_retired(alloc) or (is_batch and alloc.desired_status == "run"):
        return
    try:
        if not (parts := await asyncio.to_thread(_unclaimed_parts, alloc, root)):
            return
        target = volumes.path_for_copy(alloc.id)

        async def fill() -> None:
            await asyncio.to_thread(target.mkdir, 0o700, exist_ok=True)
            for part in parts:
                await asyncio.to_thread((target / part).parent.mkdir, exist_ok=True)
                await preserve(root / part, target / part)

        copy = VolumeCopy(
            id=alloc.id,
            volume_id=alloc.id,
            name=f"ephemeral/{alloc.name}",
            namespace=alloc.namespace,
            plugin_id=MKDIR,
            reason=ABANDONED,
            time=SystemClock.now_ns(),
            host_path=str(target),
        )
        await volumes.add_copy(copy, fill)
    except (NomadError, OSError) as error:
        # Keeping the allocation instead could prevent a full disk from ever being freed.
        log.error("failed to set aside an ephemeral disk", alloc_id=alloc.id, error=str(error))


def _unclaimed_parts(alloc: Allocation, root: Path) -> list[Path]:
    """A replacement on this node has moved the directories away, and one on another node has fetched them."""
    if was_sent(root):
        return []
    tasks = group_of(alloc).tasks or ()
    parts = [Path(SHARED, "data"), *(Path(task.name, "local") for task in tasks)]
    return [
        part
        for part in parts
        if is_dir(root / part) and not (root / part).is_symlink() and os.listdir(root / part)
    ]
