"""Fill empty volumes with the files that the image has at their mount points, as Docker does for its own volumes.

Docker does the copying, so owners, modes and links come out as they would in a Docker volume, and the agent never
unpacks an image. It copies while it creates a container, so the helper container is never started.
"""

from __future__ import annotations

import asyncio
import os
import posixpath
from typing import Any

from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.agent.drivers.docker.container_config.labels import container_labels
from nomadpy.agent.drivers.docker.container_config.mounts import volume_target
from nomadpy.agent.drivers.docker.engine import DockerEngine

__all__ = ["Seeder"]

_COPY_TIMEOUT_S = 3600.0


class Seeder:
    """Seeds one volume at a time per path, so that no task starts with another's unfinished copy."""

    def __init__(self, engine: DockerEngine) -> None:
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
                await self._copy(task, body["Image"], _source_of(target, body), target)
            finally:
                self._busy.pop(volume.path).set()

    async def _copy(self, task: TaskConfig, image: str, source: str, target: str) -> None:
        try:
            if not await asyncio.to_thread(_is_empty, source):
                return
        except OSError as cause:
            raise DriverError(f"cannot seed the volume at {target}: {cause}") from cause
        await copy_from_image(self._engine, task, image, target, source)


async def copy_from_image(
    engine: DockerEngine, task: TaskConfig, image: str, path: str, directory: str
) -> None:
    """Copy the image's files at `path` into an empty host directory. Raises DriverError."""
    bind = {"Name": "local", "Options": {"type": "none", "o": "bind", "device": directory}}
    mount = {"Type": "volume", "Target": path, "VolumeOptions": {"DriverConfig": bind}}
    request = {
        "Image": image,
        "Entrypoint": ["/never-started"],
        "Labels": container_labels(task, []),
        "HostConfig": {"NetworkMode": "none", "Mounts": [mount]},
    }
    await engine.remove(await engine.create("", request, timeout_s=_COPY_TIMEOUT_S))


def _source_of(target: str, body: dict[str, Any]) -> str:
    host = body["HostConfig"]
    sources = {mount["Target"]: mount.get("Source", "") for mount in host.get("Mounts", ())}
    sources |= {bind.split(":")[1]: bind.split(":")[0] for bind in host["Binds"]}
    return str(sources[target])


def _is_empty(path: str) -> bool:
    with os.scandir(path) as entries:
        return next(entries, None) is None
