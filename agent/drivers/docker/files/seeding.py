"""Fill empty volumes with the files that the image has at their mount points, as Docker does for its own volumes.

Docker does the copying, so owners, modes and links come out as they would in a Docker volume, and the agent never
unpacks an image. It copies while it creates a container, so the helper container is never started.
A marker in the agent's state exists until the copy is on disk, so that a partial one is not mistaken for data.
"""

import asyncio
import hashlib
import os
import posixpath
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.agent.drivers.docker.container_config.labels import container_labels
from nomadpy.agent.drivers.docker.container_config.mounts import volume_target
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.volume_options import bind_volume
from nomadpy.runtime import libc
from nomadpy.runtime.files.atomic_file import replace_file, sync_path
lazy from nomadpy.agent.drivers.docker.files.partial_copy import discard_if_partial

__all__ = ["Seeder"]

_COPY_TIMEOUT_S = 3600.0


class Seeder:
    """Seeds one volume at a time per path, so that no task starts with another's unfinished copy."""

    def __init__(self, engine: DockerEngine, state_dir: str = "") -> None:
        """state_dir: "" keeps no markers."""
        self._state_dir = state_dir
        self._engine = engine
        self._busy: dict[str, asyncio.Event] = {}

    async def seed(self, task: TaskConfig, targets: list[str], body: dict[str, Any]) -> None:
        """body: the task's create request, whose sources are already safe to mount. Raises DriverError."""
        volumes = {volume_target(volume, task): volume for volume in task.volumes}
        for target in map(posixpath.normpath, targets):
            volume = volumes.get(target)
            if volume is None:
                raise DriverError(f"seed_volumes: {target} is not a volume_mount destination")
            if volume.read_only:
                raise DriverError(f"seed_volumes: the volume at {target} is read-only")
            while busy := self._busy.get(volume.path):
                await busy.wait()
            self._busy[volume.path] = asyncio.Event()
            try:
                await self._copy(task, body["Image"], _source_of(target, body), target, volume.path)
            except (OSError, RecursionError) as cause:
                raise DriverError(f"cannot seed the volume at {target}: {cause}") from cause
            finally:
                self._busy.pop(volume.path).set()

    async def _copy(
        self, task: TaskConfig, image: str, source: str, target: str, volume: str
    ) -> None:
        name = f"seeding-{hashlib.sha256(os.fsencode(volume)).hexdigest()[:32]}"
        marker = Path(self._state_dir, name) if self._state_dir else None
        if not await asyncio.to_thread(_is_empty, source):
            if marker is None or not await asyncio.to_thread(marker.exists):
                return
            if not await self._discard_partial_copy(task, image, source, target):
                raise DriverError(
                    f"seeding the volume at {target} was interrupted, and it now has files that are not from this "
                    f"image. To start over, empty {volume} on the node. To use it as it is, delete {marker}",
                    recoverable=True,
                )
        if marker:
            await asyncio.to_thread(marker.parent.mkdir, parents=True, exist_ok=True)
            await asyncio.to_thread(replace_file, marker, os.fsencode(volume), 0o600)
        await copy_from_image(self._engine, task, image, target, source)
        if marker:
            await asyncio.to_thread(marker.unlink)
            await asyncio.to_thread(sync_path, marker.parent)

    async def _discard_partial_copy(
        self, task: TaskConfig, image: str, source: str, target: str
    ) -> bool:
        """Empty the volume, provided that the image has everything in it."""
        scratch = await asyncio.to_thread(tempfile.mkdtemp, prefix="seed-", dir=self._state_dir)
        try:
            # Docker gives this directory the image's permissions, so its parent keeps it private.
            original = Path(scratch, "files")
            await asyncio.to_thread(original.mkdir)
            await copy_from_image(self._engine, task, image, target, str(original))
            return await asyncio.to_thread(discard_if_partial, Path(source), original)
        finally:
            await asyncio.to_thread(shutil.rmtree, scratch, ignore_errors=True)


async def copy_from_image(
    engine: DockerEngine,
    task: TaskConfig,
    image: str,
    path: str,
    directory: str,
    fill: Callable[[str], Awaitable[None]] | None = None,
) -> None:
    """Copy the image's files at `path` into an empty host directory, durably. Raises DriverError and OSError.

    fill: gets the helper container's ID, and writes more files to `path` in it.
    """
    labels = container_labels(task, [])
    # Opened first, because the copy can change the directory's owner.
    descriptor = await asyncio.to_thread(os.open, directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        async with bind_volume(engine, directory, labels) as mount:
            request = {
                "Image": image,
                "Entrypoint": ["/never-started"],
                "Labels": labels,
                "HostConfig": {"NetworkMode": "none", "Mounts": [{**mount, "Target": path}]},
            }
            container = await engine.create("", request, timeout_s=_COPY_TIMEOUT_S)
            try:
                if fill:
                    await fill(container)
            finally:
                await engine.remove(container)
        flush = os.fsync if await asyncio.to_thread(_is_empty, descriptor) else libc.syncfs
        await asyncio.to_thread(flush, descriptor)
    finally:
        os.close(descriptor)


def _source_of(target: str, body: dict[str, Any]) -> str:
    host = body["HostConfig"]
    sources = {mount["Target"]: mount.get("Source", "") for mount in host.get("Mounts", ())}
    sources |= {bind.split(":")[1]: bind.split(":")[0] for bind in host["Binds"]}
    return str(sources[target])


def _is_empty(path: str | int) -> bool:
    with os.scandir(path) as entries:
        return next(entries, None) is None
