"""The client's device blocks, an extension of Nomad's configuration: declared devices, and external plugins."""

from typing import Any

import msgspec

from nomadpy.models.base import Duration
from nomadpy.runtime.units import SECOND


class DeviceMount(msgspec.Struct, frozen=True, kw_only=True):
    """`mount "HOST_PATH"`. `target` is the path in the container, and defaults to the host path."""

    target: str = ""
    read_only: bool = False


class DeviceInstance(msgspec.Struct, frozen=True, kw_only=True):
    """`instance "ID"`. A `numa_node` of -1 uses the value that the kernel reports for the bus."""

    device_nodes: list[str] = []
    pci_bus_id: str = ""
    numa_node: int = -1


class Device(msgspec.Struct, frozen=True, kw_only=True):
    """`device "VENDOR/TYPE/MODEL"`. `ids` lists instances that need no other settings.

    `device_nodes` (HOST_PATH or HOST_PATH:CONTAINER_PATH) apply to every instance, and
    `permissions` to every device node.
    """

    ids: list[str] = []
    instance: dict[str, DeviceInstance] = {}
    attributes: dict[str, str] = {}
    device_nodes: list[str] = []
    permissions: str = "rwm"
    env: dict[str, str] = {}
    mount: dict[str, DeviceMount] = {}

    @property
    def instances(self) -> dict[str, DeviceInstance]:
        """All instances, in file order."""
        return {**{device_id: DeviceInstance() for device_id in self.ids}, **self.instance}


class DevicePlugin(msgspec.Struct, frozen=True, kw_only=True):
    """`device_plugin "NAME"`: an external program and its inputs."""

    command: str = ""
    args: list[str] = []
    config: dict[str, Any] = {}
    fingerprint_interval: Duration = 30 * SECOND
    timeout: Duration = 5 * SECOND


def device_errors(name: str, device: Device) -> list[str]:
    """Return a declared device's errors, each worded to follow its setting path."""
    problems: list[str] = []
    parts = name.split("/")
    if len(parts) != 3 or not all(part.strip() for part in parts):
        problems.append("must be named VENDOR/TYPE/MODEL")
    if not device.instances:
        problems.append("has no devices; list them in ids or in instance blocks")
    duplicates = sorted(
        {
            device_id
            for device_id in device.ids
            if device.ids.count(device_id) > 1 or device_id in device.instance
        }
    )
    problems += [f"lists device {device_id!r} twice" for device_id in duplicates]
    if any(not device_id or "," in device_id for device_id in device.instances):
        problems.append("has a device ID that is empty or contains a comma")
    if not device.permissions or set(device.permissions) - set("rwm"):
        problems.append(
            f"permissions must be a combination of r, w and m, not {device.permissions!r}"
        )
    for node in (
        *device.device_nodes,
        *(n for i in device.instance.values() for n in i.device_nodes),
    ):
        if not all(path.startswith("/") for path in node_paths(node)):
            problems.append(
                f"device node {node!r} must be an absolute path, or two separated by a colon"
            )
    for path, mount in device.mount.items():
        if not path.startswith("/") or (mount.target and not mount.target.startswith("/")):
            problems.append(f"mount {path!r} must use absolute paths")
    for device_id, instance in device.instance.items():
        if instance.numa_node >= 0 and not instance.pci_bus_id:
            problems.append(f"instance {device_id!r} sets numa_node, which requires pci_bus_id")
    return problems


def plugin_errors(plugin: DevicePlugin) -> list[str]:
    """Return an external plugin's errors."""
    problems: list[str] = []
    if not plugin.command.startswith("/"):
        problems.append(f"command must be an absolute path, not {plugin.command!r}")
    problems += [
        f"{name} must be greater than zero"
        for name in ("fingerprint_interval", "timeout")
        if getattr(plugin, name) <= 0
    ]
    return problems


def node_paths(text: str) -> tuple[str, str]:
    """The path of a device node on the host, and the one in containers."""
    host, _, task = text.partition(":")
    return host, task or host
