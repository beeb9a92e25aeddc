"""The node's device plugins, built from its configuration."""

from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.agent.devices.base import DevicePlugin
from nomadpy.agent.devices.declared import DeclaredDevices, DeclaredInstance, DeclaredPlugin
from nomadpy.agent.devices.external import ExternalPlugin, ExternalSettings
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.devices.nvidia import NvidiaPlugin, NvidiaSettings, bus_id
from nomadpy.agent.drivers.base import TaskDevice, TaskMount
from nomadpy.agent.drivers.config_schema import decode, seconds
from nomadpy.config.devices import Device, node_paths
from nomadpy.config.model import Config
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConfigError

NVIDIA_NAMES = ("nvidia", "nomad-device-nvidia", "nvidia-gpu")
"""The names that Nomad's NVIDIA plugin block has had."""


class _NvidiaConfig(msgspec.Struct, frozen=True, kw_only=True):
    """`plugin "nvidia" { config { ... } }`."""

    enabled: bool = True
    ignored_gpu_ids: list[str] = []
    fingerprint_period: str = "1m"


def build_devices(config: Config, clock: Clock, entropy: Entropy) -> Devices:
    """Return the node's devices. Raises ConfigError."""
    client = config.client
    plugins: list[DevicePlugin] = []
    if client.device:
        plugins.append(DeclaredPlugin(declared(client.device)))
    nvidia = nvidia_settings(config.plugins)
    if nvidia.enabled:
        plugins.append(NvidiaPlugin(clock, nvidia))
    for name, configured in client.device_plugin.items():
        if name in (plugin.name for plugin in plugins):
            raise ConfigError(f'device_plugin "{name}": the name is already in use')
        settings = ExternalSettings(
            name=name,
            command=configured.command,
            args=configured.args,
            config=configured.config,
            interval_s=configured.fingerprint_interval / 1e9,
            timeout_s=configured.timeout / 1e9,
        )
        plugins.append(ExternalPlugin(settings, clock, entropy))
    return Devices(plugins, clock, numa_nodes=numa_nodes(client.device))


def driver_plugins(plugins: Mapping[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the plugin blocks that configure drivers."""
    return {name: block for name, block in plugins.items() if name not in NVIDIA_NAMES}


def nvidia_settings(plugins: Mapping[str, dict[str, Any]]) -> NvidiaSettings:
    """Return the NVIDIA GPU settings. Raises ConfigError."""
    for name in NVIDIA_NAMES:
        if name in plugins:
            try:
                configured = decode(plugins[name], _NvidiaConfig)
                period_s = seconds(configured.fingerprint_period, "fingerprint_period")
            except ValueError as error:
                raise ConfigError(f'plugin "{name}": {error}') from error
            if period_s <= 0:
                raise ConfigError(f'plugin "{name}": fingerprint_period must be greater than zero')
            return NvidiaSettings(
                enabled=configured.enabled,
                ignored_gpu_ids=configured.ignored_gpu_ids,
                period_s=period_s,
            )
    return NvidiaSettings()


def declared(blocks: Mapping[str, Device]) -> list[DeclaredDevices]:
    """Convert `device` blocks to the client's format."""
    devices: list[DeclaredDevices] = []
    for name, block in blocks.items():
        vendor, kind, model = name.split("/")
        devices.append(
            DeclaredDevices(
                vendor=vendor,
                type=kind,
                name=model,
                instances=[
                    DeclaredInstance(
                        id=device_id,
                        nodes=_nodes(instance.device_nodes, block.permissions),
                        pci_bus_id=instance.pci_bus_id,
                    )
                    for device_id, instance in block.instances.items()
                ],
                attributes=block.attributes,
                nodes=_nodes(block.device_nodes, block.permissions),
                mounts=[
                    TaskMount(
                        host_path=path,
                        task_path=mount.target or path,
                        read_only=mount.read_only,
                    )
                    for path, mount in block.mount.items()
                ],
                env=block.env,
            )
        )
    return devices


def numa_nodes(blocks: Mapping[str, Device]) -> dict[str, int]:
    """Return the configured NUMA node for each bus."""
    return {
        bus_id(instance.pci_bus_id): instance.numa_node
        for block in blocks.values()
        for instance in block.instance.values()
        if instance.numa_node >= 0
    }


def _nodes(texts: list[str], permissions: str) -> list[TaskDevice]:
    paths = [node_paths(text) for text in texts]
    return [
        TaskDevice(host_path=host, task_path=task, permissions=permissions) for host, task in paths
    ]
