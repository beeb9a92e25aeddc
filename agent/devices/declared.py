"""Devices declared in the client configuration, for hardware that needs no discovery."""

import asyncio
import stat
from collections.abc import Sequence
from pathlib import Path

import msgspec

from nomadpy.agent.devices.base import DeviceError, Reservation, held
from nomadpy.agent.drivers.base import TaskDevice, TaskMount
from nomadpy.jobspec.interpolate import interpolate
from nomadpy.models.jobs.resources import AllocatedDeviceResource
from nomadpy.models.nodes.device_attributes import parse_attribute
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceLocality, NodeDeviceResource
from nomadpy.models.nodes.stats import DeviceGroupStats


class DeclaredInstance(msgspec.Struct, frozen=True, kw_only=True):
    """One device. nodes: its device nodes on the host. pci_bus_id: "" if not applicable."""

    id: str
    nodes: list[TaskDevice] = []
    pci_bus_id: str = ""


class DeclaredDevices(msgspec.Struct, frozen=True, kw_only=True):
    """Devices of one model.

    `nodes`, `mounts` and `env` are provided with any of the devices. In `env` values, `${device.ids}` expands to
    the comma-separated IDs and `${device.share}` to the share of each device, in thousandths.
    """

    vendor: str
    type: str
    name: str
    instances: list[DeclaredInstance]
    attributes: dict[str, str] = {}
    nodes: list[TaskDevice] = []
    mounts: list[TaskMount] = []
    env: dict[str, str] = {}


class DeclaredPlugin:
    """Devices declared in the configuration. A device is healthy as long as its device nodes exist."""

    name = "declared"
    interval_s = 10.0

    def __init__(self, declared: Sequence[DeclaredDevices]) -> None:
        self._declared = {(model.vendor, model.type, model.name): model for model in declared}

    async def fingerprint(self) -> list[NodeDeviceResource]:
        """See DevicePlugin."""
        return await asyncio.to_thread(
            lambda: [_resource(model) for model in self._declared.values()],
        )

    async def reserve(self, wanted: Sequence[AllocatedDeviceResource]) -> Reservation:
        """See DevicePlugin."""
        env: dict[str, str] = {}
        mounts: list[TaskMount] = []
        nodes: list[TaskDevice] = []
        for model in held(wanted):
            known = self._declared.get((model.vendor, model.type, model.name))
            if known is None:
                raise DeviceError(
                    f"no {model.vendor}/{model.type}/{model.name} devices are declared in the client configuration"
                )
            instances = {instance.id: instance for instance in known.instances}
            for device in model.milli:
                if device not in instances:
                    raise DeviceError(
                        f"device {device!r} is not declared in the client configuration"
                    )
            device_nodes = [
                *known.nodes,
                *(node for device in model.milli for node in instances[device].nodes),
            ]
            missing = await asyncio.to_thread(_missing, device_nodes)
            if missing:
                raise DeviceError(missing)
            names = {"device.ids": model.ids, "device.share": model.share}
            for key, text in known.env.items():
                value = interpolate(text, names)
                # Two models may list their IDs in the same variable.
                should_append = key in env and "${device.ids}" in text
                env[key] = f"{env[key]},{value}" if should_append else value
            mounts += known.mounts
            nodes += device_nodes
        return Reservation(env=env, mounts=mounts, devices=nodes)

    async def stats(self) -> list[DeviceGroupStats]:
        """Declared devices have no stats."""
        return []

    async def close(self) -> None:
        """There is nothing to release."""


def _resource(declared: DeclaredDevices) -> NodeDeviceResource:
    shared = _missing(declared.nodes)
    return NodeDeviceResource(
        vendor=declared.vendor,
        type=declared.type,
        name=declared.name,
        instances=[_instance(instance, shared) for instance in declared.instances],
        attributes={name: parse_attribute(text) for name, text in declared.attributes.items()}
        or None,
    )


def _instance(instance: DeclaredInstance, shared: str) -> NodeDevice:
    problem = shared or _missing(instance.nodes)
    return NodeDevice(
        id=instance.id,
        healthy=not problem,
        health_description=problem,
        locality=NodeDeviceLocality(pci_bus_id=instance.pci_bus_id)
        if instance.pci_bus_id
        else None,
    )


def _missing(nodes: Sequence[TaskDevice]) -> str:
    """Return a message about a missing device node, or ""."""
    for node in nodes:
        try:
            mode = Path(node.host_path).stat().st_mode
        except OSError as error:
            return f"device node {node.host_path}: {error.strerror}"
        if not (stat.S_ISCHR(mode) or stat.S_ISBLK(mode)):
            return f"device node {node.host_path} is neither a character nor a block device"
    return ""
