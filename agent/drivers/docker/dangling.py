"""Remove this client's containers whose allocation is terminal or unknown, or has lost its directory.

Servers reschedule those allocations, but the old containers still hold ports, memory and volumes.
"""

import asyncio
import os
from collections.abc import Callable
from typing import Any

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.cleanup import ContainerOwner
from nomadpy.agent.drivers.config_schema import seconds
from nomadpy.agent.drivers.docker.container_config.mounts import SEEN
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.files.kept_containers import FILES_LABEL, remove_saved_files
from nomadpy.agent.drivers.docker.join import PROGRAM, SUFFIX
from nomadpy.agent.drivers.docker.policy import LABEL_PREFIX, DanglingPolicy
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

_LABEL = f"{LABEL_PREFIX}alloc_id"


class DanglingContainers:
    """Removes dangling containers. Does nothing if `alloc_dir`, the client's allocation directory, is ""."""

    def __init__(
        self,
        engine: DockerEngine,
        policy: DanglingPolicy,
        clock: Clock,
        alloc_dir: str,
        *,
        keep_stopped: bool = True,
    ) -> None:
        """Raises ValueError for an invalid duration."""
        self._engine = engine
        self._keep_stopped = keep_stopped
        self._owner: ContainerOwner | None = None
        self._policy = policy
        self._clock = clock
        self._alloc_dir = alloc_dir
        self._period_s = seconds(policy.period, "gc.dangling_containers.period")
        self._grace_s = seconds(policy.creation_grace, "gc.dangling_containers.creation_grace")
        self._task: asyncio.Task[None] | None = None

    def watch(self) -> None:
        """Start periodic scans, if enabled."""
        if self._task is None and self._policy.enabled and self._alloc_dir:
            # This task lives as long as the driver, so no call's task group can own it; close() cancels it.
            self._task = asyncio.get_running_loop().create_task(
                self._run(), name="docker-dangling-containers"
            )

    async def close(self) -> None:
        """Stop scanning."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
            self._task = None

    async def sweep(self, owner: ContainerOwner) -> None:
        """Scan now, if enabled. This and later scans include the allocations that `owner` does not run."""
        self._owner = owner
        if self._policy.enabled and self._alloc_dir and not self._engine.is_absent():
            await self._try_collect()

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._period_s)
            await self._try_collect()

    async def _try_collect(self) -> None:
        try:
            await self.collect()
        except DriverError as error:
            log.info("failed to scan for dangling containers", reason=error.message)

    async def collect(self) -> None:
        """Remove the current dangling containers. Raises DriverError."""
        containers = await self._engine.containers_with(_LABEL, stopped=not self._keep_stopped)
        owner = self._owner
        if owner is not None:
            containers = [row for row in containers if not owner.is_active(row["Labels"][_LABEL])]
        created_before_s = self._clock.now_ns() / 1e9 - self._grace_s
        # Containers mount resolved paths.
        alloc_dir = await asyncio.to_thread(os.path.realpath, self._alloc_dir)
        # Until the allocations are restored, only a missing directory proves that one is gone.
        exists = os.path.exists if owner is None else lambda _: False
        orphans = await asyncio.to_thread(dangling, containers, alloc_dir, created_before_s, exists)
        for container in orphans:
            name = container["Names"][0].lstrip("/")
            # `docker commit` copies labels, and `--volumes-from` copies mounts, to a user's own container.
            alloc_id = container["Labels"][_LABEL]
            if not name.removesuffix(SUFFIX).endswith(alloc_id):
                continue
            log.warning(
                "found dangling container", container=name, removed=not self._policy.dry_run
            )
            if not self._policy.dry_run:
                await self._engine.remove(container["Id"])
                await self._engine.remove(f"{name}{SUFFIX}")
                if task_id := container["Labels"].get(FILES_LABEL):
                    await remove_saved_files(self._engine, task_id)
                if owner is not None:
                    owner.removed(alloc_id, f"container {container['Id'][:12]}")


def dangling(
    containers: list[dict[str, Any]],
    alloc_dir: str,
    created_before_s: float,
    exists: Callable[[str], bool],
) -> list[dict[str, Any]]:
    """Return the containers that mount a deleted allocation directory below `alloc_dir`.

    Other agents may use the same daemon, so the label alone does not prove ownership.
    """
    root = f"{alloc_dir.rstrip('/')}/"
    return [
        container
        for container in containers
        if container["Created"] < created_before_s
        and any(
            mount.get("Destination") in (SEEN.alloc, PROGRAM)
            and str(mount.get("Source")).startswith(root)
            and not exists(mount["Source"])
            for mount in container.get("Mounts") or []
        )
    ]
