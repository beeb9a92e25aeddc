"""Remove containers whose allocation directory no longer exists, for example after the data directory was wiped.

Servers mark those allocations as lost and reschedule them, but the old containers still hold ports and memory. If
the directory still exists, agent/state/orphaned_tasks.py stops the containers instead.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from typing import Any

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.config_schema import seconds
from nomadpy.agent.drivers.docker.container_config.mounts import SEEN
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.join import PROGRAM, SUFFIX
from nomadpy.agent.drivers.docker.policy import LABEL_PREFIX, DanglingPolicy
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)


class DanglingContainers:
    """Removes dangling containers. Does nothing if `alloc_dir`, the client's allocation directory, is ""."""

    def __init__(
        self, engine: DockerEngine, policy: DanglingPolicy, clock: Clock, alloc_dir: str
    ) -> None:
        """Raises ValueError for an invalid duration."""
        self._engine = engine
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

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._period_s)
            try:
                await self.collect()
            except DriverError as error:
                log.info("failed to scan for dangling containers", reason=error.message)

    async def collect(self) -> None:
        """Remove the current dangling containers. Raises DriverError."""
        running = await self._engine.containers_with(f"{LABEL_PREFIX}alloc_id")
        created_before_s = self._clock.now_ns() / 1e9 - self._grace_s
        # Containers mount resolved paths.
        alloc_dir = await asyncio.to_thread(os.path.realpath, self._alloc_dir)
        found = await asyncio.to_thread(
            dangling, running, alloc_dir, created_before_s, os.path.exists
        )
        for container in found:
            name = container["Names"][0].lstrip("/")
            log.warning(
                "found dangling container",
                container=name,
                removed=not self._policy.dry_run,
            )
            if not self._policy.dry_run:
                await self._engine.remove(container["Id"])
                await self._engine.remove(f"{name}{SUFFIX}")


def dangling(
    containers: list[dict[str, Any]],
    alloc_dir: str,
    created_before_s: float,
    exists: Callable[[str], bool],
) -> list[dict[str, Any]]:
    """The containers with a mount of their allocation's folder below `alloc_dir`, which does not exist any more.

    Other agents may use the same daemon, so the label alone says nothing."""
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
