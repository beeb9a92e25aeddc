"""The device plugin interface and its data types.

A plugin discovers devices and describes what a task needs to use them. The scheduler assigns the devices. A
reservation is requested on every task start and is never released.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Protocol, runtime_checkable

import msgspec

from nomadpy.agent.drivers.base import TaskDevice, TaskMount
from nomadpy.models.jobs.resources import AllocatedDeviceResource
from nomadpy.models.nodes.node import NodeDeviceResource
from nomadpy.models.nodes.stats import DeviceGroupStats
from nomadpy.runtime.errors import DefiniteError

WHOLE = 1000
"""One whole device, in thousandths."""

_INVALID_CHARS = re.compile(r"[^A-Za-z0-9]+")


class DeviceError(DefiniteError):
    """A device plugin operation failed. If `recoverable` is true, the restart policy may retry."""

    code = "device"

    def __init__(self, message: str, *, recoverable: bool = True, **details: Any) -> None:
        super().__init__(message, recoverable=recoverable, **details)
        self.recoverable = recoverable


class Reservation(msgspec.Struct, frozen=True, kw_only=True):
    """What a task needs to use its devices. `mounts` and `devices` apply only to containers."""

    env: dict[str, str] = {}
    mounts: list[TaskMount] = []
    devices: list[TaskDevice] = []


class DevicePlugin(Protocol):
    """A source of devices. Methods may be called concurrently."""

    @property
    def name(self) -> str:
        """The name used in logs and health descriptions."""
        ...

    @property
    def interval_s(self) -> float:
        """The time between fingerprints."""
        ...

    async def fingerprint(self) -> list[NodeDeviceResource]:
        """Return the detected devices and their health. Raises DeviceError."""
        ...

    async def reserve(self, wanted: Sequence[AllocatedDeviceResource]) -> Reservation:
        """Return what a task needs to use these devices, which all belong to this plugin. Must be idempotent.

        Raises DeviceError, for example if a device has disappeared.
        """
        ...

    async def stats(self) -> list[DeviceGroupStats]:
        """Return current device stats, or [] if unavailable. Raises DeviceError."""
        ...

    async def close(self) -> None:
        """Release this agent process's resources. Tasks keep running."""
        ...


@runtime_checkable
class Supervised(Protocol):
    """A plugin that also needs a background task."""

    async def run(self, changed: Callable[[], None]) -> None:
        """Run until canceled. changed: triggers an immediate fingerprint."""
        ...


class Held(msgspec.Struct, frozen=True):
    """A task's share of one device model, in thousandths of each device, by ID."""

    vendor: str
    type: str
    name: str
    milli: dict[str, int]

    @property
    def ids(self) -> str:
        """The comma-separated device IDs."""
        return ",".join(self.milli)

    @property
    def share(self) -> str:
        """One number if all devices have the same share; otherwise a comma-separated list."""
        amounts = list(self.milli.values())
        return ",".join(
            str(amount) for amount in (amounts[:1] if len(set(amounts)) == 1 else amounts)
        )


def held(wanted: Sequence[AllocatedDeviceResource]) -> list[Held]:
    """Group a task's devices by model, since it may have requested a model more than once."""
    shares_by_model: dict[tuple[str, str, str], dict[str, int]] = {}
    for assigned in wanted:
        milli = shares_by_model.setdefault((assigned.vendor, assigned.type, assigned.name), {})
        for device in assigned.device_ids or ():
            milli[device] = milli.get(device, 0) + (assigned.share or WHOLE)
    return [Held(*model, milli) for model, milli in shares_by_model.items()]


def generic_env(wanted: Sequence[AllocatedDeviceResource]) -> dict[str, str]:
    """Return the variables that every task with devices gets.

    NOMAD_DEVICE_VENDOR_TYPE_MODEL lists the IDs. For shared devices, the same name with _SHARE is the share of each
    device, in thousandths.
    """
    env: dict[str, str] = {}
    shared = {(device.vendor, device.type, device.name) for device in wanted if device.share}
    for model in held(wanted):
        name = variable_name(model.vendor, model.type, model.name)
        env[name] = model.ids
        if (model.vendor, model.type, model.name) in shared:
            env[f"{name}_SHARE"] = model.share
    return env


def variable_name(*parts: str) -> str:
    """Build a variable name: `nvidia`, `gpu`, `Tesla T4` becomes NOMAD_DEVICE_NVIDIA_GPU_TESLA_T4."""
    return "_".join(
        ("NOMAD_DEVICE", *(_INVALID_CHARS.sub("_", part).strip("_") for part in parts))
    ).upper()


def merged(parts: Sequence[Reservation]) -> Reservation:
    """Merge reservations, removing duplicates."""
    mounts = [mount for part in parts for mount in part.mounts]
    devices = [device for part in parts for device in part.devices]
    return Reservation(
        env={name: value for part in parts for name, value in part.env.items()},
        mounts=list({mount.task_path: mount for mount in mounts}.values()),
        devices=list({device.task_path: device for device in devices}.values()),
    )
