"""Usage history and the waste report: their metrics, RPC messages and API responses."""

from typing import Literal, NamedTuple

import msgspec

from nomadpy.models.base import Wire, always
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.runtime.errors import InvalidRequestError

FINE_STEP_S = 15
FINE_RETENTION_S = 3600
COARSE_STEP_S = 600
RETENTION_S = 7 * 24 * 3600
MAX_VALUES = 1_000_000
"""The limit on series x timestamps x metrics in one response."""

Combine = Literal["average", "count", "max"]
"""How a metric is combined over time. Averages and counts add up across tasks and nodes."""

RESOURCE_METRICS: dict[str, Combine] = {
    "Tasks": "average",
    "CPUMHz": "average",
    "CPUReservedMHz": "average",
    "MemoryBytes": "average",
    "MemoryReservedBytes": "average",
    "MemoryPeakBytes": "max",
    "Restarts": "count",
    "OOMKills": "count",
}
TRAFFIC_METRICS: dict[str, Combine] = {
    "Connections": "count",
    "Requests": "count",
    "Failures": "count",
    "BytesIn": "count",
    "BytesOut": "count",
    "IngressRequests": "count",
    "IngressErrors": "count",
    "IngressLatencyMS": "count",
}
METRICS = RESOURCE_METRICS | TRAFFIC_METRICS
GROUPINGS = ("task", "job", "namespace", "node", "service")


def too_many_values() -> InvalidRequestError:
    """Return the error for a response that would exceed MAX_VALUES."""
    return InvalidRequestError(
        f"the query matches more than {MAX_VALUES:,} values; select fewer jobs or metrics, "
        "group by job, or use a larger step"
    )


class SeriesKey(NamedTuple):
    """Identifies a series. Fields that its grouping does not use are empty."""

    namespace: str = ""
    job_id: str = ""
    task_group: str = ""
    task: str = ""
    alloc_id: str = ""
    service: str = ""


class Window(msgspec.Struct, frozen=True):
    """`steps` consecutive intervals of `step_s` seconds, from the Unix time `start_s`."""

    start_s: int
    step_s: int
    steps: int

    @property
    def end_s(self) -> int:
        """The end of the last interval."""
        return self.start_s + self.step_s * self.steps


# -- RPC ------------------------------------------------------------------------------------------


class UsageRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Usage.* and Requests.*. `flags` holds the query parameters that do not repeat."""

    options: QueryOptions = QueryOptions()
    flags: dict[str, str] = msgspec.field(default_factory=dict)
    jobs: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    metrics: tuple[str, ...] = ()


class NodeUsageRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.Usage: a query that a server has authorized.

    `namespaces` of None means all of them. Empty `jobs` and `services` do not filter. With
    `totals`, averages are multiplied by hours, so that MHz become MHz-hours. `not_before_s` maps
    namespaces to the Unix time before which their points are left out.
    """

    node_id: str = ""
    window: Window
    by: str
    metrics: tuple[str, ...]
    namespaces: tuple[str, ...] | None
    jobs: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    totals: bool = False
    not_before_s: dict[str, int] | None = None


class NodeSeries(msgspec.Struct, frozen=True):
    """One node's share of a series, from the window's interval number `first`.

    `columns` has one list per requested metric. `present` marks the intervals that have data.
    """

    key: SeriesKey
    first: int
    present: list[bool]
    columns: list[list[float]]


class NodeUsageReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    series: tuple[NodeSeries, ...] = ()


# -- API ------------------------------------------------------------------------------------------


class UnreachableNode(Wire, frozen=True, kw_only=True):
    """A node whose history is missing from a response. `node_name` requires node:read."""

    node_id: str = ""
    node_name: str = ""
    error: str = ""


class UsageSeries(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """One value per timestamp for each metric. A value is null where there is no data."""

    namespace: str = ""
    job_id: str = ""
    task_group: str = ""
    task: str = ""
    alloc_id: str = ""
    service: str = ""
    node_id: str = ""
    node_name: str = ""
    metrics: dict[str, list[float | None]] = always(dict)


class UsageHistory(Wire, frozen=True, kw_only=True):
    """Usage over time. Each timestamp is the start of an interval, in Unix seconds."""

    step_seconds: int
    timestamps: list[int]
    series: list[UsageSeries]
    unreachable: list[UnreachableNode]


class ResourceWaste(Wire, frozen=True, kw_only=True):
    """GHz-hours of CPU or GiB-hours of memory. `idle` was reserved but not used."""

    reserved: float = 0.0
    used: float = 0.0
    idle: float = 0.0


class Waste(Wire, frozen=True, kw_only=True):
    """The waste of a job, a namespace or the whole report. Costs are null unless a price was given."""

    namespace: str = ""
    job_id: str = ""
    cpu: ResourceWaste = ResourceWaste()
    memory: ResourceWaste = ResourceWaste()
    cost: float | None = None
    idle_cost: float | None = None


class WasteReport(Wire, frozen=True, kw_only=True):
    """Reserved and used resources from `since` to `until`, in Unix seconds, most waste first."""

    since: int
    until: int
    jobs: list[Waste]
    namespaces: list[Waste]
    total: Waste
    unreachable: list[UnreachableNode]
