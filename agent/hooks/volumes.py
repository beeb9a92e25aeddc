"""Mount the host volumes that a task requests."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.volumes.volume_mounts import task_volumes
from nomadpy.models.nodes.node import Node


class VolumesHook(TaskHook):
    """The task's `volume_mount` blocks."""

    name = "volumes"

    def __init__(self, node: Callable[[], Node]) -> None:
        self._node = node

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook. Raises SetupError for a volume that is not there: an empty directory in its place would look
        like lost data."""
        if not subject.task.volume_mounts:
            return Prepared()
        on_node = self._node().host_volumes or {}
        resolve = (await subject.environment()).resolve
        volumes = task_volumes(subject.alloc, subject.task, on_node, resolve)
        for volume in volumes:
            if not await asyncio.to_thread(os.path.exists, volume.path):
                raise SetupError(
                    f"volume {volume.name!r}: {volume.path} does not exist", recoverable=True
                )
        return Prepared(volumes=volumes)
