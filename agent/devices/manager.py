"""Merge the devices from all plugins, and reserve the ones assigned to a task.

Each plugin is fingerprinted at its own interval, and immediately when it reports a change. While a plugin is
failing, its devices are marked unhealthy: running tasks continue, but no new ones are placed on them.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence

import msgspec

from nomadpy.agent.devices.base import (
    DeviceError,
    DevicePlugin,
    Reservation,
    Supervised,
    generic_env,
    merged,
)
from nomadpy.models.jobs.resources import AllocatedDeviceResource
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceResource, NodeResources
from nomadpy.models.nodes.stats import DeviceGroupStats
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.notifier import wait_at_most

log = logs.get(__name__)

FIRST_LOOK_S = 5.0
"""How long the node waits for its plugins before reporting its devices."""
LOOK_TIMEOUT_S = 20.0
STATS_TIMEOUT_S = 5.0
STATS_AGE_S = 1.0
BROKEN_PAUSE_S = 60.0
_MIN_PAUSE_S = 0.5

_Key = tuple[str, str, str, str]


class Devices:
    """The node's devices. `run` fingerprints them; other methods may be called at any time."""

    def __init__(
        self,
        plugins: Sequence[DevicePlugin] = (),
        clock: Clock | None = None,
        *,
        numa_nodes: dict[str, int] | None = None,
    ) -> None:
        """clock: required if there are plugins. numa_nodes: the operator's overrides, by PCI bus ID."""
        assert clock is not None or not plugins
        self._plugins = list(plugins)
        self._clock = clock
        self.numa_nodes = numa_nodes or {}
        self._groups_by_plugin: dict[str, list[NodeDeviceResource]] = {}
        self._wake = {plugin.name: asyncio.Event() for plugin in plugins}
        self._fingerprinted = {plugin.name: asyncio.Event() for plugin in plugins}
        self._stats: list[DeviceGroupStats] = []
        self._stats_at_s = float("-inf")
        self._stats_lock = asyncio.Lock()

    # -- inventory ---------------------------------------------------------------------------------

    def groups(self) -> list[NodeDeviceResource] | None:
        """The devices that the node reports, in plugin order; None if there are none."""
        seen: set[_Key] = set()
        groups: list[NodeDeviceResource] = []
        for plugin in self._plugins:
            for group in self._groups_by_plugin.get(plugin.name, ()):
                # If two plugins find the same device, the first one wins.
                unseen = [
                    device for device in group.instances or () if _key(group, device) not in seen
                ]
                seen.update(_key(group, device) for device in unseen)
                if unseen:
                    groups.append(msgspec.structs.replace(group, instances=unseen))
        return groups or None

    def on_node(self, have: NodeResources | None) -> NodeResources | None:
        """Add the devices and the operator's NUMA overrides to the node's resources."""
        if have is None or not self._plugins:
            return have
        topology = have.processors.topology
        if topology is not None and self.numa_nodes:
            buses = {**(topology.bus_associativity or {}), **self.numa_nodes}
            topology = msgspec.structs.replace(topology, bus_associativity=buses)
        return msgspec.structs.replace(
            have,
            devices=self.groups(),
            processors=msgspec.structs.replace(have.processors, topology=topology),
        )

    async def ready(self) -> None:
        """Wait until every plugin has been fingerprinted, or for FIRST_LOOK_S. Requires `run`."""
        try:
            async with asyncio.timeout(FIRST_LOOK_S):
                for fingerprinted in self._fingerprinted.values():
                    await fingerprinted.wait()
        except TimeoutError:
            pending = [name for name, event in self._fingerprinted.items() if not event.is_set()]
            log.warning(
                "device plugins are slow to respond; continuing without them",
                plugins=",".join(pending),
            )

    # -- reservations ------------------------------------------------------------------------------

    async def reserve(self, wanted: Sequence[AllocatedDeviceResource] | None) -> Reservation:
        """Reserve the devices assigned to a task. Raises DeviceError."""
        if not wanted:
            return Reservation()
        owners = self._owners()
        if not _all_known(wanted, owners):
            # The agent may have just started.
            await self.ready()
            owners = self._owners()
        requests_by_plugin: dict[str, list[AllocatedDeviceResource]] = {}
        for assigned in wanted:
            by_plugin: dict[str, list[str]] = {}
            for device in assigned.device_ids or ():
                owner = owners.get((assigned.vendor, assigned.type, assigned.name, device))
                if owner is None:
                    raise DeviceError(
                        f"device {assigned.vendor}/{assigned.type}/{assigned.name} {device!r} is not on this node"
                    )
                by_plugin.setdefault(owner, []).append(device)
            for owner, ids in by_plugin.items():
                part = msgspec.structs.replace(assigned, device_ids=ids)
                requests_by_plugin.setdefault(owner, []).append(part)
        parts = [
            await plugin.reserve(requests_by_plugin[plugin.name])
            for plugin in self._plugins
            if plugin.name in requests_by_plugin
        ]
        reservation = merged(parts)
        return msgspec.structs.replace(reservation, env={**generic_env(wanted), **reservation.env})

    def _owners(self) -> dict[_Key, str]:
        owners: dict[_Key, str] = {}
        for plugin in self._plugins:
            for group in self._groups_by_plugin.get(plugin.name, ()):
                for device in group.instances or ():
                    owners.setdefault(_key(group, device), plugin.name)
        return owners

    # -- stats -------------------------------------------------------------------------------------

    async def stats(self) -> list[DeviceGroupStats]:
        """Return device stats at most STATS_AGE_S old, skipping plugins that fail."""
        if self._clock is None:
            return []
        async with self._stats_lock:
            if self._clock.monotonic() - self._stats_at_s >= STATS_AGE_S:
                parts = await asyncio.gather(*(self._measure(plugin) for plugin in self._plugins))
                self._stats = [group for part in parts for group in part]
                self._stats_at_s = self._clock.monotonic()
            return self._stats

    async def task_stats(
        self, given: Iterable[AllocatedDeviceResource] | None
    ) -> list[DeviceGroupStats] | None:
        """Return stats for a task's devices; None if it has no devices or no stats are available."""
        requested = {
            (assigned.vendor, assigned.type, assigned.name, device)
            for assigned in given or ()
            for device in assigned.device_ids or ()
        }
        if not requested:
            return None
        results: list[DeviceGroupStats] = []
        for group in await self.stats():
            instance_stats = {
                device: stats
                for device, stats in (group.instance_stats or {}).items()
                if (group.vendor, group.type, group.name, device) in requested
            }
            if instance_stats:
                results.append(msgspec.structs.replace(group, instance_stats=instance_stats))
        return results or None

    async def _measure(self, plugin: DevicePlugin) -> list[DeviceGroupStats]:
        try:
            async with asyncio.timeout(STATS_TIMEOUT_S):
                return await plugin.stats()
        except (DeviceError, TimeoutError) as error:
            reason = str(error) or f"timed out after {STATS_TIMEOUT_S:g} s"
            log.debug("failed to collect device stats", plugin=plugin.name, error=reason)
            return []

    # -- lifecycle ---------------------------------------------------------------------------------

    async def run(self, changed: Callable[[], None]) -> None:
        """Fingerprint the devices forever. changed: called when `groups` changes."""
        async with asyncio.TaskGroup() as group:
            for plugin in self._plugins:
                if isinstance(plugin, Supervised):
                    group.create_task(
                        self._supervise(plugin, plugin.name), name=f"device plugin {plugin.name}"
                    )
                group.create_task(self._watch(plugin, changed), name=f"devices {plugin.name}")

    async def _supervise(self, plugin: Supervised, name: str) -> None:
        while True:
            try:
                await plugin.run(self._wake[name].set)
            except Exception:
                log.exception("unexpected error in device plugin", plugin=name)
            self._wake[name].set()
            await asyncio.sleep(BROKEN_PAUSE_S)

    async def close(self) -> None:
        """Close the plugins. Tasks keep running."""
        for plugin in self._plugins:
            await plugin.close()

    async def _watch(self, plugin: DevicePlugin, changed: Callable[[], None]) -> None:
        wake = self._wake[plugin.name]
        if isinstance(plugin, Supervised):
            # The plugin reports a change once it is running.
            await wait_at_most(wake, FIRST_LOOK_S)
        while True:
            wake.clear()
            before = self._groups_by_plugin.get(plugin.name) or []
            await self._fingerprint(plugin)
            self._fingerprinted[plugin.name].set()
            groups = self._groups_by_plugin[plugin.name]
            if groups != before:
                log.info("devices changed", plugin=plugin.name, **_counts(groups))
                changed()
            await asyncio.sleep(_MIN_PAUSE_S)
            await wait_at_most(wake, plugin.interval_s)

    async def _fingerprint(self, plugin: DevicePlugin) -> None:
        """Fingerprint a plugin. If that fails, its known devices are kept but marked unhealthy."""
        known = self._groups_by_plugin.get(plugin.name)
        try:
            async with asyncio.timeout(LOOK_TIMEOUT_S):
                self._groups_by_plugin[plugin.name] = await plugin.fingerprint()
        except (DeviceError, TimeoutError) as error:
            reason = str(error) or f"device plugin {plugin.name} is not responding"
            self._groups_by_plugin[plugin.name] = [
                _unhealthy(group, reason) for group in known or ()
            ]
        except Exception as error:
            log.exception("unexpected error in device plugin", plugin=plugin.name)
            reason = f"unexpected error in device plugin {plugin.name}: {error!r}"
            self._groups_by_plugin[plugin.name] = [
                _unhealthy(group, reason) for group in known or ()
            ]


def _all_known(requested: Sequence[AllocatedDeviceResource], owners: dict[_Key, str]) -> bool:
    return all(
        (assigned.vendor, assigned.type, assigned.name, device) in owners
        for assigned in requested
        for device in assigned.device_ids or ()
    )


def _key(group: NodeDeviceResource, device: NodeDevice) -> _Key:
    return (group.vendor, group.type, group.name, device.id)


def _unhealthy(group: NodeDeviceResource, reason: str) -> NodeDeviceResource:
    return msgspec.structs.replace(
        group,
        instances=[
            msgspec.structs.replace(device, healthy=False, health_description=reason)
            for device in group.instances or ()
        ],
    )


def _counts(groups: Sequence[NodeDeviceResource]) -> dict[str, int]:
    instances = [device for group in groups for device in group.instances or ()]
    return {"devices": len(instances), "healthy": sum(device.healthy for device in instances)}
