"""Messages between the client and an external device plugin (protocol version 1).

configure     params {"protocol": 1, "name", "config"}; once, first. Any result.
fingerprint   result {"devices": [{"vendor", "type", "name", "attributes": {"memory": "16 GiB"}, "instances": [{"id",
              "healthy", "health_description", "pci_bus_id"}]}]}
reserve       params {"devices": [{"vendor", "type", "name", "ids", "share"}]}, all of one task, share in thousandths of
              each; result {"env", "mounts": [{"host_path", "task_path", "read_only"}], "devices": [{"host_path",
              "task_path", "permissions"}]}
stats         result {"devices": [{"vendor", "type", "name", "instances": {ID: {"summary": FIGURE, "figures": {NAME:
              FIGURE}}}}]}, FIGURE {"value", "of", "unit", "desc"}

Attributes and stats may be numbers, booleans or strings. A string such as `16 GiB` is a quantity.
"""

from typing import Annotated, Any

import msgspec

from nomadpy.agent.devices.base import WHOLE, Reservation
from nomadpy.agent.drivers.base import TaskDevice, TaskMount
from nomadpy.models.jobs.resources import AllocatedDeviceResource, Attribute
from nomadpy.models.nodes.device_attributes import parse_attribute
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceLocality, NodeDeviceResource
from nomadpy.models.nodes.stats import DeviceGroupStats, DeviceStats, StatObject, StatValue

PROTOCOL = 1

Whole = Annotated[int, msgspec.Meta(ge=-(2**53), le=2**53)]
Value = bool | Whole | float | str


class Line(msgspec.Struct, frozen=True):
    """One line of plugin output. Here and in all results, null is equivalent to an omitted field."""

    id: int | None = None
    result: Any = None
    error: str | None = None
    event: str | None = None


class Instance(msgspec.Struct, frozen=True):
    """One device."""

    id: str
    healthy: bool = True
    health_description: str = ""
    pci_bus_id: str = ""


class Group(msgspec.Struct, frozen=True):
    """Devices of one model."""

    vendor: str
    type: str
    name: str
    instances: list[Instance]
    attributes: dict[str, Value] = {}


class Fingerprint(msgspec.Struct, frozen=True):
    """The response to `fingerprint`."""

    devices: list[Group] = []


class Mount(msgspec.Struct, frozen=True):
    """A host path to mount in a task's container."""

    host_path: str
    task_path: str = ""
    read_only: bool = False


class Device(msgspec.Struct, frozen=True):
    """A host device node to expose in a task's container."""

    host_path: str
    task_path: str = ""
    permissions: str = "rwm"


class Reserved(msgspec.Struct, frozen=True):
    """The response to `reserve`."""

    env: dict[str, str] = {}
    mounts: list[Mount] = []
    devices: list[Device] = []


class Figure(msgspec.Struct, frozen=True):
    """One measurement, with an optional maximum."""

    value: Value
    of: Whole | float | None = None
    unit: str = ""
    desc: str = ""


class InstanceStats(msgspec.Struct, frozen=True):
    """Stats for one device."""

    summary: Figure | None = None
    figures: dict[str, Figure] = {}


class GroupStats(msgspec.Struct, frozen=True):
    """Stats for the devices of one model."""

    vendor: str
    type: str
    name: str
    instances: dict[str, InstanceStats] = {}


class Stats(msgspec.Struct, frozen=True):
    """The response to `stats`."""

    devices: list[GroupStats] = []


def read(line: bytes) -> Line:
    """Parse a line of plugin output. Raises ValueError."""
    try:
        message = msgspec.json.decode(line, type=Line)
        return msgspec.structs.replace(message, result=without_nulls(message.result))
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ValueError(str(error)) from error
    except RecursionError as error:
        raise ValueError("nesting is too deep") from error


def without_nulls(value: Any) -> Any:
    """Remove null values from objects."""
    if isinstance(value, dict):
        return {key: without_nulls(inner) for key, inner in value.items() if inner is not None}
    if isinstance(value, list):
        return [without_nulls(inner) for inner in value]
    return value


def problem(found: Fingerprint) -> str:
    """Validate decoded devices. Returns an error message, or ""."""
    seen: set[tuple[str, str, str, str]] = set()
    for group in found.devices:
        name = f"{group.vendor}/{group.type}/{group.name}"
        if not all((group.vendor, group.type, group.name)) or "/" in group.vendor + group.type:
            return f"{name!r} is not a valid vendor/type/model name"
        for instance in group.instances:
            key = (group.vendor, group.type, group.name, instance.id)
            if not instance.id or "," in instance.id or key in seen:
                return (
                    f"{name} has an invalid device ID {instance.id!r}: IDs must be unique, non-empty and "
                    "contain no commas"
                )
            seen.add(key)
    return ""


def asked(one: AllocatedDeviceResource) -> dict[str, Any]:
    """Convert a task's devices to the format of a `reserve` request."""
    return {
        "vendor": one.vendor,
        "type": one.type,
        "name": one.name,
        "ids": list(one.device_ids or ()),
        "share": one.share or WHOLE,
    }


def node_device(group: Group) -> NodeDeviceResource:
    """Convert the group to the node's device format."""
    return NodeDeviceResource(
        vendor=group.vendor,
        type=group.type,
        name=group.name,
        instances=[
            NodeDevice(
                id=instance.id,
                healthy=instance.healthy,
                health_description=instance.health_description,
                locality=NodeDeviceLocality(pci_bus_id=instance.pci_bus_id)
                if instance.pci_bus_id
                else None,
            )
            for instance in group.instances
        ],
        attributes={name: _attribute(value) for name, value in group.attributes.items()} or None,
    )


def reservation(found: Reserved) -> Reservation:
    """Convert a `reserve` response. A missing task path defaults to the host path."""
    return Reservation(
        env=found.env,
        mounts=[
            TaskMount(
                host_path=mount.host_path,
                task_path=mount.task_path or mount.host_path,
                read_only=mount.read_only,
            )
            for mount in found.mounts
        ],
        devices=[
            TaskDevice(
                host_path=device.host_path,
                task_path=device.task_path or device.host_path,
                permissions=device.permissions,
            )
            for device in found.devices
        ],
    )


def group_stats(group: GroupStats, moment: str) -> DeviceGroupStats:
    """Convert stats to the API's format. moment: their timestamp."""
    return DeviceGroupStats(
        vendor=group.vendor,
        type=group.type,
        name=group.name,
        instance_stats={
            device: DeviceStats(
                summary=_stat_value(stats.summary) if stats.summary is not None else None,
                stats=StatObject(attributes={n: _stat_value(f) for n, f in stats.figures.items()}),
                timestamp=moment,
            )
            for device, stats in group.instances.items()
        },
    )


def _attribute(value: Value) -> Attribute:
    if isinstance(value, bool):
        return Attribute(bool_val=value)
    if isinstance(value, int):
        return Attribute(int_val=value)
    if isinstance(value, float):
        return Attribute(float_val=value)
    return parse_attribute(value)


def _stat_value(measurement: Figure) -> StatValue:
    value, maximum = measurement.value, measurement.of
    if isinstance(value, bool):
        return StatValue(bool_val=value, unit=measurement.unit, desc=measurement.desc)
    if isinstance(value, str):
        return StatValue(string_val=value, unit=measurement.unit, desc=measurement.desc)
    if isinstance(value, float) or isinstance(maximum, float):
        return StatValue(
            float_numerator_val=float(value),
            float_denominator_val=None if maximum is None else float(maximum),
            unit=measurement.unit,
            desc=measurement.desc,
        )
    return StatValue(
        int_numerator_val=value,
        int_denominator_val=maximum,
        unit=measurement.unit,
        desc=measurement.desc,
    )
