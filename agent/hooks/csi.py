"""Supervise tasks with a `csi_plugin` block, and unmount an allocation's CSI volumes when it ends."""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Mapping

from nomadpy.agent.csi.mounts import HOOK_NAME
from nomadpy.agent.csi.node import NodeCSI
from nomadpy.agent.csi.plugins import CALL_TIMEOUT_S, Plugin
from nomadpy.agent.drivers.base import Driver, HasOwnFiles, TaskMount
from nomadpy.agent.hooks.base import (
    AllocHook,
    HookedAlloc,
    HookedTask,
    HookState,
    Prepared,
    SetupError,
    TaskHook,
)
from nomadpy.models.csi.plugin import PluginRef
from nomadpy.models.jobs.task_blocks import TaskCSIPluginConfig
from nomadpy.models.nodes.node import CSIInfo
from nomadpy.runtime.clock import Clock

SOCKET = "csi.sock"
STARTING_INTERVAL_S = 0.25
PROBE_INTERVAL_S = 5.0


class CSIPluginHook(TaskHook):
    """Gives a plugin task its socket and mount directories, and reports its health while it runs."""

    name = "csi-plugin"

    def __init__(self, csi: NodeCSI, drivers: Mapping[str, Driver], clock: Clock) -> None:
        self._csi = csi
        self._drivers = drivers
        self._clock = clock

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        config = subject.task.csi_plugin_config
        if config is None:
            return Prepared()
        plugin, host = self._plugin(subject, config), self._csi.plugins.host
        directory = posixpath.dirname(plugin.socket)
        await state.save(directory.encode())
        try:
            await host.make_socket_directory(directory)
            if plugin.serves("node"):
                await host.make_directory(plugin.root)
        except OSError as error:
            message = f"failed to create the plugin's directories: {error}"
            raise SetupError(message, recoverable=True) from error
        return await self.restore(subject, state)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        config = subject.task.csi_plugin_config
        if config is None:
            return Prepared()
        plugin = self._plugin(subject, config)
        if not self._is_isolated(subject):
            return Prepared(env={"CSI_ENDPOINT": f"unix://{plugin.socket}"})
        mounts = [TaskMount(host_path=posixpath.dirname(plugin.socket), task_path=config.mount_dir)]
        if plugin.serves("node"):
            shared = TaskMount(
                host_path=plugin.root, task_path=plugin.seen_root, propagation="rshared"
            )
            mounts.append(shared)
        endpoint = f"unix://{posixpath.join(config.mount_dir, SOCKET)}"
        return Prepared(env={"CSI_ENDPOINT": endpoint}, mounts=mounts)

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """Probe the plugin, and restart it if it does not become healthy within `health_timeout`."""
        config = subject.task.csi_plugin_config
        # Without state, the task was started by a version that ignored the block.
        if config is None or not state.saved:
            return
        plugin, plugins = self._plugin(subject, config), self._csi.plugins
        deadline_s = self._clock.monotonic() + config.health_timeout / 1e9
        plugins.add(plugin)
        try:
            await plugins.probe(plugin)
            while not plugin.info.healthy:
                if self._clock.monotonic() > deadline_s:
                    subject.restart(
                        f"CSI plugin did not become healthy: {plugin.problem}", failed=True
                    )
                    return
                await asyncio.sleep(STARTING_INTERVAL_S)
                await plugins.probe(plugin)
            await self._watch(subject, plugin)
        finally:
            plugins.remove(plugin)

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """Remove the socket. The mounts stay for the plugin's next task."""
        if state.saved:
            try:
                await self._csi.plugins.host.remove_socket_directory(state.saved.decode())
            except OSError as error:
                raise SetupError(f"failed to remove the plugin's socket: {error}") from error

    async def _watch(self, subject: HookedTask, plugin: Plugin) -> None:
        was_healthy = False
        while True:
            if plugin.info.healthy and not was_healthy:
                subject.say(f"plugin: {plugin.ref.id}", kind="Plugin became healthy")
            elif was_healthy and not plugin.info.healthy:
                subject.say(plugin.info.health_description, kind="Plugin became unhealthy")
            was_healthy = plugin.info.healthy
            await asyncio.sleep(PROBE_INTERVAL_S)
            await self._csi.plugins.probe(plugin)

    def _plugin(self, subject: HookedTask, config: TaskCSIPluginConfig) -> Plugin:
        alloc = subject.alloc
        ref = PluginRef(alloc.namespace, config.id)
        root = self._csi.root_of(ref)
        return Plugin(
            ref=ref,
            kind=config.type,
            alloc_id=alloc.id,
            socket=posixpath.join(self._csi.socket_directory(alloc.id, subject.task.name), SOCKET),
            root=root,
            seen_root=config.stage_publish_base_dir if self._is_isolated(subject) else root,
            info=CSIInfo(plugin_id=config.id, alloc_id=alloc.id),
        )

    def _is_isolated(self, subject: HookedTask) -> bool:
        return isinstance(self._drivers.get(subject.task.driver), HasOwnFiles)


class CSIVolumesHook(AllocHook):
    """Owns the record of an allocation's mounts. Volumes are mounted by the first task that needs them (volumes.py)."""

    name = HOOK_NAME
    limit_s = 2 * CALL_TIMEOUT_S

    def __init__(self, csi: NodeCSI) -> None:
        self._csi = csi

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        await self._csi.mounts.unmount_all(state)
