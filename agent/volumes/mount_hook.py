"""Mount the host volumes and CSI volumes that a task requests."""

import asyncio
import os
from collections.abc import Callable

from nomadpy.agent.csi.mounts import NodeMounts
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.hooks.volume_mounts import task_volumes
from nomadpy.agent.task_env import group_of
from nomadpy.agent.volumes.preview_disks import wait_for_power
from nomadpy.models.nodes.node import Node


class VolumesHook(TaskHook):
    """The task's `volume_mount` blocks."""

    name = "volumes"

    def __init__(self, node: Callable[[], Node], csi: NodeMounts) -> None:
        self._node = node
        self._csi = csi

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook. Raises SetupError for a missing volume, because an empty directory would look like data loss."""
        if not subject.task.volume_mounts:
            return Prepared()
        on_node = self._node().host_volumes or {}
        resolve = (await subject.environment()).resolve
        names = {resolve(mount.volume or "") for mount in subject.task.volume_mounts}
        mounted = {
            name: await self._csi.mount(subject.alloc, name, request, subject.say)
            for name, request in sorted((group_of(subject.alloc).volumes or {}).items())
            if request.type == "csi" and name in names
        }
        volumes = task_volumes(subject.alloc, subject.task, on_node, resolve, mounted)
        verified = {path for path, _ in mounted.values()}
        for volume in volumes:
            await wait_for_power(volume.path)
            if volume.path not in verified and not await asyncio.to_thread(
                os.path.exists, volume.path
            ):
                raise SetupError(
                    f"volume {volume.name!r}: {volume.path} does not exist", recoverable=True
                )
        return Prepared(volumes=volumes)
