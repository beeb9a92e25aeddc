"""The `job usage`, `node usage` and `service usage` commands, which print usage history."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.id_lookup import find_job, find_node, say_none
from nomadpy.cli.core.output import duration, pairs, say, section, short, stamp, table, warn
from nomadpy.runtime.printable import size
from nomadpy.runtime.units import SECOND

Json = dict[str, Any]
Columns = Mapping[str, tuple[str, Callable[[float], str]]]
"""Maps each column's title to its metric and format."""

SINCE_HELP = "The start of the period, as a duration such as 30m or 7d, or an RFC 3339 time."
UNTIL = text("until", "The end of the period, in the same format. Defaults to now.", "time")
MAX_ROWS = 20
MAX_WARNINGS = 10
_FLAGS = (
    JSON,
    text("since", f"{SINCE_HELP} Defaults to 1h.", "time"),
    text("step", "The time per row: at least 15s, or 10m beyond the last hour.", "duration"),
    UNTIL,
)


def _mhz(value: float) -> str:
    return f"{value:.0f} MHz"


def _count(value: float) -> str:
    return f"{value:.2f}".rstrip("0").rstrip(".")


_RESOURCES: Columns = {
    "Tasks": ("Tasks", _count),
    "CPU": ("CPUMHz", _mhz),
    "CPU Reserved": ("CPUReservedMHz", _mhz),
    "Memory": ("MemoryBytes", size),
    "Memory Reserved": ("MemoryReservedBytes", size),
    "Restarts": ("Restarts", _count),
    "OOM Kills": ("OOMKills", _count),
}
_TRAFFIC: Columns = {
    "Connections": ("Connections", _count),
    "Requests": ("Requests", _count),
    "Failures": ("Failures", _count),
    "Received": ("BytesIn", size),
    "Sent": ("BytesOut", size),
}
_INGRESS: Columns = {
    "Ingress Requests": ("IngressRequests", _count),
    "Error Rate": ("ErrorRate", lambda value: f"{value:.1%}"),
    "Latency": ("Latency", lambda value: f"{value:.0f} ms"),
}


@command(
    "job usage [options] <job>",
    "Show a job's CPU, memory, restarts, and OOM kills over time, for up to a week. This includes "
    "finished tasks and the runs of periodic and parameterized jobs. For a purged job, give its full name.\n\n"
    "Each row is the average for the whole job, so a task that ran for half of the interval counts as half.",
    flags=_FLAGS,
    operands=(1, 1),
    examples=("nomadpy job usage web", "nomadpy job usage -since 7d -step 1d backup"),
)
def job_usage(call: Call) -> int:
    """Show a job's usage history."""
    query = {"by": "job", "job": call.operand()}
    history = _history(call, query)
    if not history["Series"] and not history["Unreachable"]:
        query["job"] = find_job(call.client, call.operand())["ID"]
        if query["job"] != call.operand():
            history = _history(call, query)
    if _is_printable(call, history, f'No usage recorded for job "{query["job"]}" in this period'):
        tasks = _get(call, {**query, "by": "task", "points": 1})["Series"]
        for series in history["Series"]:
            _heading(history, series, ("Job", series["JobID"]), ("Namespace", series["Namespace"]))
            namespace_tasks = [task for task in tasks if task["Namespace"] == series["Namespace"]]
            section("Per Task (average while running)", _task_table(namespace_tasks))
            section("History", _history_table(history, series, _RESOURCES))
    return 0


@command(
    "node usage [options] <node>",
    "Show a node's CPU and memory usage over time, for up to a week. Usage covers the whole host. "
    "Reservations, restarts, and OOM kills are those of its tasks.",
    flags=_FLAGS,
    operands=(1, 1),
    examples=("nomadpy node usage -since 1d 4beac7ec",),
)
def node_usage(call: Call) -> int:
    """Show a node's usage history."""
    node = find_node(call.client, call.operand())
    history = _history(call, {"by": "node", "node_id": node["ID"]})
    if _is_printable(call, history, "No usage recorded in this period"):
        for series in history["Series"]:
            _heading(history, series, ("ID", short(node["ID"])), ("Name", node["Name"]))
            section("History", _history_table(history, series, _RESOURCES))
    return 0


@command(
    "service usage [options] <service>",
    "Show a service's traffic over time, for up to a week. Only traffic through the service proxy or ingress "
    "is counted. For ingress, errors are 5xx responses, and latency is the mean time until the response starts.",
    flags=_FLAGS,
    operands=(1, 1),
    examples=("nomadpy service usage -since 1d web",),
)
def service_usage(call: Call) -> int:
    """Show a service's traffic history."""
    name = call.operand()
    history = _history(call, {"by": "service", "service": name})
    if _is_printable(
        call,
        history,
        f'No traffic recorded for service "{name}" in this period. New traffic appears within a minute',
    ):
        for series in history["Series"]:
            _heading(history, series, ("Service", name), ("Namespace", series["Namespace"]))
            section("History", _traffic_table(history, series))
    elif not call.wants_data:
        say("For a Compose project's requests, run `nomadpy traffic` in its directory.")
    return 0


def _traffic_table(history: Json, series: Json) -> str:
    """Show the proxy's and ingress's columns only if the service has such traffic."""
    metrics = series["Metrics"]
    requests = metrics["IngressRequests"]
    if not any(requests):
        return _history_table(history, series, _TRAFFIC)

    def per_request(name: str) -> list[float]:
        return [value / (count or 1) for value, count in zip(metrics[name], requests, strict=True)]

    means = {"ErrorRate": per_request("IngressErrors"), "Latency": per_request("IngressLatencyMS")}
    proxied = any(metrics["Connections"]) or any(metrics["Failures"])
    columns = dict(_INGRESS) | {
        title: column for title, column in _TRAFFIC.items() if proxied or column[1] is size
    }
    return _history_table(history, {"Metrics": metrics | means}, columns)


def warn_of_unreachable(nodes: list[Json]) -> None:
    """Name the nodes whose usage is missing."""
    for node in nodes[:MAX_WARNINGS]:
        name = f" ({node['NodeName']})" if node["NodeName"] else ""
        warn(f"Warning: no usage from node {short(node['NodeID'])}{name}: {node['Error']}")
    if len(nodes) > MAX_WARNINGS:
        warn(f"Warning: no usage from {len(nodes) - MAX_WARNINGS} more nodes; -json lists them")


def say_empty(call: Call, text_: str, unreachable: list[Json]) -> None:
    """Report an empty result, without implying that unreachable nodes have nothing."""
    say_none(call.client, f"{text_} on the nodes that responded" if unreachable else text_)


def _get(call: Call, query: Json) -> Json:
    period = {name: call.options.text(name) or None for name in ("since", "until")}
    usage: Json = call.client.get("/v1/usage", {**period, **query}, doing="querying usage")
    return usage


def _history(call: Call, query: Json) -> Json:
    """Query the period. For a table, zoom in on the part of it that has data."""
    step = call.options.text("step")
    if step or call.wants_data:
        return _get(call, {**query, "step": step or None})
    history = _get(call, {**query, "points": MAX_ROWS})
    times, step_s = history["Timestamps"], history["StepSeconds"]
    rows = sorted({row for series in history["Series"] for row in _rows_with_data(series)})
    if not rows or rows[-1] - rows[0] >= MAX_ROWS // 2:
        return history
    period = {}
    if rows[0] > 0:
        period["since"] = stamp(times[rows[0]] * SECOND)
    if rows[-1] < len(times) - 1:
        period["until"] = stamp((times[rows[-1]] + step_s - 1) * SECOND)
    return _get(call, {**query, **period, "points": MAX_ROWS}) if period else history


def _is_printable(call: Call, history: Json, empty: str) -> bool:
    """Print warnings, and -json or `empty` if they apply. Return whether to print tables."""
    warn_of_unreachable(history["Unreachable"])
    if call.formatted(history):
        return False
    if not history["Series"]:
        say_empty(call, empty, history["Unreachable"])
    return bool(history["Series"])


def _rows_with_data(series: Json) -> list[int]:
    return [
        row
        for row, values in enumerate(zip(*series["Metrics"].values(), strict=True))
        if any(values)
    ]


def _heading(history: Json, series: Json, *names: tuple[str, str]) -> None:
    if series is not history["Series"][0]:
        say()
    say(pairs([*names, ("Interval", duration(history["StepSeconds"] * SECOND))]))


def _history_table(history: Json, series: Json, columns: Columns) -> str:
    metrics = series["Metrics"]
    return table(
        "|".join(["Time", *columns]),
        (
            [
                stamp(history["Timestamps"][row] * SECOND),
                *(render(metrics[metric][row]) for metric, render in columns.values()),
            ]
            for row in _rows_with_data(series)
        ),
    )


def _task_table(tasks: list[Json]) -> str:
    """Combine the allocations of each task."""
    grouped: dict[tuple[str, str], list[Json]] = {}
    for task in tasks:
        grouped.setdefault((task["TaskGroup"], task["Task"]), []).append(task["Metrics"])
    return table(
        "Group|Task|CPU|Memory|Peak Memory|Restarts|OOM Kills",
        ([*name, *_task_cells(allocs)] for name, allocs in sorted(grouped.items())),
    )


def _task_cells(allocs: list[Json]) -> list[str]:
    def values(metric: str) -> Iterable[float]:
        return (value or 0 for metrics in allocs for value in metrics[metric])

    def average(metric: str) -> float:
        return sum(values(metric)) / (sum(values("Tasks")) or 1)

    return [
        f"{average('CPUMHz'):.0f}/{_mhz(average('CPUReservedMHz'))}",
        f"{size(average('MemoryBytes'))}/{size(average('MemoryReservedBytes'))}",
        size(max(values("MemoryPeakBytes"))),
        _count(sum(values("Restarts"))),
        _count(sum(values("OOMKills"))),
    ]
