"""Formatting for node devices, task device assignments, and device statistics."""

from collections.abc import Iterable
from typing import Any

from nomadpy.models.jobs.resources import Attribute
from nomadpy.models.nodes.device_attributes import attribute_text

Row = dict[str, Any]


def utilization(groups: Iterable[Row] | None) -> list[tuple[str, str]]:
    """Return the name, such as `nvidia/gpu/T4[GPU-1]`, and summary of each device that reports statistics."""
    return [
        (f"{name_of(group)}[{device}]", figure(stats.get("Summary")))
        for group in groups or ()
        for device, stats in sorted((group.get("InstanceStats") or {}).items())
    ]


def figures(groups: Iterable[Row] | None) -> list[tuple[str, list[tuple[str, str]]]]:
    """Return all statistics, by name, for each device that reports them."""
    return [
        (f"{name_of(group)}[{device}]", _flat(stats.get("Stats") or {}, ""))
        for group in groups or ()
        for device, stats in sorted((group.get("InstanceStats") or {}).items())
    ]


def instances(groups: Iterable[Row] | None) -> list[list[object]]:
    """Return the model, ID, health, health description, and PCI bus of each device on a node."""
    return [
        [
            name_of(group),
            instance["ID"],
            instance["Healthy"],
            instance.get("HealthDescription") or "",
            (instance.get("Locality") or {}).get("PciBusID", ""),
        ]
        for group in groups or ()
        for instance in group.get("Instances") or ()
    ]


def attributes(group: Row) -> list[tuple[str, str]]:
    """Return a device model's attributes, in job file syntax."""
    return [
        (
            name,
            attribute_text(
                Attribute(
                    float_val=value.get("Float"),
                    int_val=value.get("Int"),
                    string_val=value.get("String"),
                    bool_val=value.get("Bool"),
                    unit=value.get("Unit") or "",
                )
            ),
        )
        for name, value in sorted((group.get("Attributes") or {}).items())
    ]


def assigned(groups: Iterable[Row] | None) -> list[list[object]]:
    """Return the model, IDs, and share of the devices assigned to a task."""
    return [
        [
            name_of(group),
            ",".join(group.get("DeviceIDs") or ()),
            f"{group['Share']}/1000" if group.get("Share") else "whole",
        ]
        for group in groups or ()
    ]


def name_of(group: Row) -> str:
    """Return a device name such as `nvidia/gpu/T4`."""
    return f"{group['Vendor']}/{group['Type']}/{group['Name']}"


def figure(value: Row | None) -> str:
    """Format a statistic, such as `300 / 16384 MiB`, `45 %`, or `P0`. Return `<none>` if it is missing."""
    if not value:
        return "<none>"
    if value.get("StringVal") is not None:
        return str(value["StringVal"])
    if value.get("BoolVal") is not None:
        return str(value["BoolVal"]).lower()
    for kind in ("Int", "Float"):
        amount = value.get(f"{kind}NumeratorVal")
        if amount is None:
            continue
        denominator = value.get(f"{kind}DenominatorVal")
        text = f"{amount:g}" if kind == "Float" else str(amount)
        if denominator is not None:
            text += f" / {denominator:g}" if kind == "Float" else f" / {denominator}"
        return f"{text} {value['Unit']}" if value.get("Unit") else text
    return "<none>"


def _flat(stats: Row, prefix: str) -> list[tuple[str, str]]:
    rows = [
        (f"{prefix}{name}", figure(value))
        for name, value in sorted((stats.get("Attributes") or {}).items())
    ]
    for name, inner in sorted((stats.get("Nested") or {}).items()):
        rows += _flat(inner, f"{prefix}{name}.")
    return rows
