"""Keep the files that a restore replaces as a set-aside copy, and bring a copy's files back. Functions raise NomadError and OSError."""

import asyncio
import contextlib
import os
import shutil
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

from nomadpy.agent.alloc_dir.safe_directories import remove_tree
from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.backups import replace_files
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.host_volume_plugins import MKDIR
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.agent.volumes.project_quota import project_of
from nomadpy.models.nodes.volume_backup import OVERWRITTEN, VolumeCopy
from nomadpy.runtime import programs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.files.atomic_file import sync_file_system


def copy_id_of(task_id: str) -> str:
    """Return the ID of the copy that a restore keeps. It is the same if an agent restart repeats the task."""
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"overwritten/{task_id}"))


@contextlib.asynccontextmanager
async def keeping_files(
    volumes: HostVolumes, record: VolumeRecord, path: Path, task_id: str
) -> AsyncIterator[None]:
    """Set a copy of an unused volume aside, for a block that deletes its files. If that fails first, the copy is removed."""
    copy_id = copy_id_of(task_id)
    is_repeated = any(copy.id == copy_id for copy in volumes.copies_of(record))
    if is_repeated or not await asyncio.to_thread(os.listdir, path):
        yield
        return
    target = volumes.path_for_copy(copy_id)
    copy = VolumeCopy(
        id=copy_id,
        volume_id=record.id,
        name=record.name,
        namespace=record.namespace,
        plugin_id=MKDIR,
        reason=OVERWRITTEN,
        time=SystemClock.now_ns(),
        host_path=str(target),
    )
    before = await asyncio.to_thread(_entries, path)
    await volumes.add_copy(copy, lambda: preserve(path, target))
    try:
        yield
    except BaseException:
        if await asyncio.to_thread(_entries, path) == before:
            await volumes.drop_copy(copy_id)
        raise


def _entries(volume: Path) -> dict[str, int]:
    with os.scandir(volume) as entries:
        return {entry.name: entry.inode() for entry in entries}


async def preserve(volume: Path, target: Path) -> None:
    """Copy a directory whose files will be deleted, and never written again.

    Hard links need no space, but would still count against a project quota.
    """
    await asyncio.to_thread(remove_tree, target)
    try:
        has_quota = await asyncio.to_thread(project_of, volume) is not None
        if has_quota or await _copy(volume, target, "--link"):
            await asyncio.to_thread(remove_tree, target)
            if error := await _copy(volume, target, "--reflink=auto"):
                free_mb = (await asyncio.to_thread(shutil.disk_usage, target.parent)).free >> 20
                raise BackupError(
                    f"nothing was changed, because the current files cannot be kept in {target.parent}, which has "
                    f"{free_mb} MiB free: {error}. Free some space there, or delete the files from {volume} yourself"
                )
        await asyncio.to_thread(sync_file_system, target)
    except BaseException:
        await asyncio.to_thread(remove_tree, target)
        raise


async def stage_copy(
    volumes: HostVolumes, record: VolumeRecord, staging: Path, prefix: str, task_id: str
) -> None:
    """Fill the staging directory from the volume's copy with this ID prefix, or from its newest copy if that is ""."""
    copies = [
        copy
        for copy in volumes.copies_of(record)
        if copy.id.startswith(prefix) and copy.id != copy_id_of(task_id)
    ]
    if not copies:
        raise BackupError("the volume's node has no such copy; see `nomadpy volume copy list`")
    source = Path(max(copies, key=lambda copy: copy.time).host_path)
    await asyncio.to_thread(replace_files.create_staging, staging)
    if error := await _copy(source, staging / "volume", "--reflink=auto"):
        raise BackupError(f"failed to copy {source}: {error}")


async def _copy(source: Path, target: Path, method: str) -> str:
    """Copy a directory with all of its metadata. Returns why that failed, or ""."""
    command = ["cp", "--archive", method, "--no-target-directory", f"{source}/.", str(target)]
    done = await programs.run_async(command, None)
    return (done.stderr.partition("\n")[0] or "cp failed") if done.returncode else ""
