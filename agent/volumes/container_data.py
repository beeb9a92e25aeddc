"""Set aside the data in a container whose service was drained, evicted or rescheduled, instead of deleting its only copy."""

import asyncio
import contextlib
import os
import shutil
import socket
import tarfile
import uuid
from collections.abc import AsyncGenerator, Callable
from pathlib import Path

from nomadpy.agent.drivers.base import ListsChanges
from nomadpy.agent.node.unsaved_data import data_directories
from nomadpy.agent.volumes.host_volume_plugins import MKDIR
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import UPDATING, is_permanent_service, is_retired
from nomadpy.models.nodes.volume_backup import ABANDONED, VolumeCopy
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

ARCHIVE = "files.tar"
_RESERVE_BYTES = 512 << 20
"""The disk space that an archive leaves free."""


async def set_aside_if_displaced(
    volumes: HostVolumes, driver: ListsChanges, alloc: Allocation, task: str, directories: list[str]
) -> None:
    """Call this before the container is removed. directories: those that were reported. Failures are logged.

    A user who stops the service gives its data up, and so does one who deploys with -allow-data-loss.
    """
    is_given_up = is_retired(alloc) or alloc.desired_description == UPDATING
    if is_given_up or not is_permanent_service(alloc):
        return
    task_id = f"{alloc.id}/{task}"
    copy_id = str(uuid.uuid5(uuid.NAMESPACE_URL, task_id))
    try:
        target = volumes.path_for_copy(copy_id)
        copy = VolumeCopy(
            id=copy_id,
            volume_id=copy_id,
            name=f"container/{alloc.name}",
            namespace=alloc.namespace,
            plugin_id=MKDIR,
            reason=ABANDONED,
            time=SystemClock.now_ns(),
            host_path=str(target),
        )
        await volumes.add_copy(copy, lambda: _export(driver, task_id, directories, target))
    except* (NomadError, OSError, tarfile.TarError) as errors:
        # Keeping the container instead could prevent a full disk from ever being freed.
        reason = str(errors.exceptions[0])
        log.error("failed to set aside a container's data", task=task_id, error=reason)


async def _export(driver: ListsChanges, task_id: str, reported: list[str], target: Path) -> None:
    # The list of changes is truncated, and lacks the files from before a container was recreated, so whole directories are taken.
    changed = set(await driver.changed_paths(task_id))
    directories = {*reported, *data_directories(changed)}
    prefixes = tuple(f"{directory}/" for directory in directories)

    def is_wanted(path: str) -> bool:
        return path in changed or os.path.dirname(path) in directories or path.startswith(prefixes)

    await asyncio.to_thread(target.mkdir, 0o700, exist_ok=True)
    try:
        sender, receiver = socket.socketpair()
        with sender, receiver:
            sender.setblocking(False)
            async with asyncio.TaskGroup() as group:
                group.create_task(_send(driver.export_files(task_id), sender))
                await asyncio.to_thread(_filter_archive, receiver, target / ARCHIVE, is_wanted)
    except BaseException:
        await asyncio.to_thread(shutil.rmtree, target, ignore_errors=True)
        raise


async def _send(chunks: AsyncGenerator[bytes], connection: socket.socket) -> None:
    """Closing the connection ends the thread that reads it, also after an error or a cancellation."""
    with connection:
        async with contextlib.aclosing(chunks):
            async for chunk in chunks:
                await asyncio.get_running_loop().sock_sendall(connection, chunk)


def _filter_archive(
    connection: socket.socket, path: Path, is_wanted: Callable[[str], bool]
) -> None:
    """The result stays an archive, because a tenant's symlinks and devices must not exist on the host."""
    with connection.makefile("rb") as source, path.open("wb") as file:
        with (
            tarfile.open(fileobj=source, mode="r|") as everything,
            tarfile.open(fileobj=file, mode="w") as wanted,
        ):
            for member in everything:
                if not is_wanted(f"/{member.name}"):
                    continue
                if shutil.disk_usage(path).free < member.size + _RESERVE_BYTES:
                    raise OSError(f"{path.parent} has no space for {member.name!r}")
                wanted.addfile(member, everything.extractfile(member) if member.isreg() else None)
        source.read()  # The padding after the last member.
        file.flush()
        os.fsync(file.fileno())
