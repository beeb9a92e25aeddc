"""Parse check queries: `<operation>_<metric>`, as in the Nomad Autoscaler, plus `/<name>` where needed. Pure.

`avg` is per running allocation, which suits strategies that divide by the count; `sum` is the group total.
"""

import math
from collections.abc import Sequence

import msgspec

from nomadpy.scheduler.scaling.strategies import Measurement

PROMETHEUS = "prometheus"
"""Its queries use PromQL instead."""
PER_REQUEST = ("latency", "error-percent")
"""Ingress metrics that are means over requests, and so have no total."""


class Kind(msgspec.Struct, frozen=True):
    """A metric that a driver provides.

    name: the placeholder for its name argument, or "" if it has none. needed: whether the name is required.
    """

    metrics: tuple[str, ...]
    operations: tuple[str, ...] = ("avg", "sum")
    name: str = ""
    needed: bool = False


KINDS: dict[str, Kind] = {
    "nomad-apm": Kind(
        ("cpu", "cpu-allocated", "memory", "memory-allocated"), ("avg", "min", "max", "sum")
    ),
    "proxy": Kind(("requests", "connections", *PER_REQUEST), name="SERVICE"),
    "dispatch": Kind(("pending",), name="JOB", needed=True),
    "url": Kind(("value",), name="PATH"),
}
"""Metrics by driver. The first three are available without configuration."""
BUILT_IN = ("nomad-apm", "proxy", "dispatch")


class Query(msgspec.Struct, frozen=True):
    """A parsed query. `name` is a service, a job, or a path within a document."""

    operation: str
    metric: str
    name: str = ""


def read_query(driver: str, text: str) -> Query:
    """Parse a query. Raises ValueError listing the valid forms."""
    if driver == PROMETHEUS:
        return Query("", text)
    kind = KINDS[driver]
    head, _, name = text.partition("/")
    operation, _, metric = head.partition("_")
    if (
        operation not in kind.operations
        or metric not in kind.metrics
        or bool(name) > bool(kind.name)
    ):
        raise ValueError(f'the query "{text[:80]}" is not one of {_forms(kind)}')
    if metric in PER_REQUEST and operation != "avg":
        raise ValueError(f'the query "{text[:80]}" cannot be added up; use avg_{metric}')
    if kind.needed and not name:
        raise ValueError(f'the query "{text[:80]}" requires a name: {_forms(kind)}')
    return Query(operation, metric, name)


def per_allocation(query: Query, total: float, running: int) -> Measurement:
    """Convert a total to the average or sum that the query requests."""
    if query.operation == "sum":
        return Measurement(points=(total,))
    return Measurement(points=(total / max(1, running),), of=running or None)


def over_allocations(query: Query, values: Sequence[float], running: int) -> Measurement:
    """Aggregate the values from some or all of the `running` allocations."""
    if not values:
        return Measurement(points=())
    average = math.fsum(values) / len(values)
    match query.operation:
        case "min":
            value = min(values)
        case "max":
            value = max(values)
        case "sum":
            value = average * running
        case _:
            value = average
    return Measurement(points=(value,), of=running)


def _forms(kind: Kind) -> str:
    name = f"/{kind.name}" if kind.name else ""
    name = f"[{name}]" if name and not kind.needed else name
    return f"{'|'.join(kind.operations)}_{'|'.join(kind.metrics)}{name}"
