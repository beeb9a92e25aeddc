"""Supervise tasks with a `csi_plugin` block, and unmount an allocation's CSI volumes when it ends."""

import asyncio
import posixpath
import weakref
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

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
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.models.csi.plugin import HEALTHY_EVENT, PluginRef
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import TaskCSIPluginConfig
from nomadpy.models.nodes.node import CSIInfo
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import ConflictError, NomadError

SOCKET = "csi.sock"
STARTING_INTERVAL_S = 0.25
PROBE_INTERVAL_S = 5.0
_CHECK_RETRY_S = 1.0


class CSIPluginHook(TaskHook):
    """Gives a plugin task its socket and mount directories, and reports its health while it runs."""

    name = "csi-plugin"

    def __init__(self, csi: NodeCSI, drivers: Mapping[str, Driver], clock: Clock) -> None:
        self._csi = csi
        self._drivers = drivers
        self._clock = clock
        self._active: weakref.WeakSet[HookedTask] = weakref.WeakSet()
        """Tasks that have run as plugins, and so can restart without the servers."""

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        config = subject.task.csi_plugin_config
        if config is None or not (state.saved or await self._may_activate(subject)):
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
        prepared = await self.restore(subject, state)
        if self._is_isolated(subject) and _needs_host_devices(
            subject.task, await subject.environment()
        ):
            devices = TaskMount(host_path="/dev", task_path="/dev")
            return replace(prepared, mounts=[*prepared.mounts, devices])
        return prepared

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        config = subject.task.csi_plugin_config
        if config is None or not state.saved:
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
        # Without state, the block was ignored when the task started.
        if config is None or not state.saved:
            return
        plugin, plugins = self._plugin(subject, config), self._csi.plugins
        deadline_s = self._clock.monotonic() + config.health_timeout / 1e9
        self._active.add(subject)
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

    async def _may_activate(self, subject: HookedTask) -> bool:
        is_waiting = False
        while subject not in self._active:
            try:
                await self._csi.check_plugin(subject.alloc.id)
                break
            except ConflictError as error:
                subject.say(error.message)
                return False
            except NomadError as error:
                if not is_waiting:
                    subject.say(f"Waiting for the servers to confirm the plugin: {error.message}")
                is_waiting = True
                await asyncio.sleep(_CHECK_RETRY_S)
        return True

    async def _watch(self, subject: HookedTask, plugin: Plugin) -> None:
        was_healthy = False
        while True:
            if plugin.info.healthy and not was_healthy:
                subject.say(f"plugin: {plugin.ref.id}", kind=HEALTHY_EVENT)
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


def _needs_host_devices(task: Task, environment: TaskEnvironment) -> bool:
    """Whether to mount the host's /dev, where disks appear after the container has started.

    Only a privileged container can use them, and runtimes reject a second mount at the same path.
    """
    config: Any = environment.resolve_all(task.config or {})
    if str(config.get("privileged")).lower() not in ("true", "1"):
        return False
    targets = [environment.resolve(mount.destination or "") for mount in task.volume_mounts or ()]
    # The driver has not validated the configuration yet.
    for key in ("volumes", "mount", "mounts"):
        entries = config.get(key)
        for entry in entries if isinstance(entries, list) else [entries]:
            if isinstance(entry, dict):
                targets.append(str(entry.get("target")))
            else:
                targets += str(entry).split(":")[1:2]
    return all(posixpath.normpath(target).strip("/") != "dev" for target in targets)


class CSIVolumesHook(AllocHook):
    """Owns the record of an allocation's mounts. Volumes are mounted by the first task that needs them (volumes.py)."""

    name = HOOK_NAME
    limit_s = 2 * CALL_TIMEOUT_S

    def __init__(self, csi: NodeCSI) -> None:
        self._csi = csi

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        await self._csi.mounts.unmount_all(state)
