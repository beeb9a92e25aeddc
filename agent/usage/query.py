"""Aggregate the stored points of one node into the series that a server requested."""

import itertools
import json
import sqlite3
from collections.abc import Sequence
from typing import Any

from nomadpy.agent.usage.meters import KIB, NODE, Source
from nomadpy.models.usage import (
    GROUPINGS,
    MAX_VALUES,
    METRICS,
    NodeSeries,
    NodeUsageRequest,
    SeriesKey,
    too_many_values,
)
from nomadpy.runtime.errors import DefiniteError

_HOUR_MS = 3_600_000
_AGGREGATES = {
    "Tasks": "total(task_ms)",
    "CPUMHz": "total(cpu)",
    "CPUReservedMHz": "total(cpu_reserved)",
    "MemoryBytes": f"total(memory) * {KIB}",
    "MemoryReservedBytes": f"total(memory_reserved) * {KIB}",
    "MemoryPeakBytes": f"max(memory_peak_kib) * {KIB}.0",
    "Restarts": "total(restarts)",
    "OOMKills": "total(oom_kills)",
    "Connections": "total(connections)",
    "Requests": "total(requests)",
    "Failures": "total(failures)",
    "BytesIn": "total(bytes_in)",
    "BytesOut": "total(bytes_out)",
    "IngressRequests": "total(ingress_requests)",
    "IngressErrors": "total(ingress_errors)",
    "IngressLatencyMS": "total(ingress_latency_ms)",
}
_IN_WINDOW = "coarse IN (0, 1) AND time >= :start AND time < :end"
_SOURCES = f"""
SELECT id, {", ".join(Source._fields)} FROM sources WHERE kind = :kind
AND (:namespaces IS NULL OR namespace IN (SELECT value FROM json_each(:namespaces)))
AND (:services IS NULL OR name IN (SELECT value FROM json_each(:services)))
AND (:jobs IS NULL OR job_id IN (SELECT value FROM json_each(:jobs))
     OR (parent_id != '' AND parent_id IN (SELECT value FROM json_each(:jobs))))
"""  # noqa: S608 - constants only
_OBSERVED = f"""
SELECT (time - :start) / :step AS slot, total(observed_ms) FROM points
WHERE {_IN_WINDOW} AND observed_ms > 0 GROUP BY slot
"""  # noqa: S608 - constants only


def run_query(database: sqlite3.Connection, request: NodeUsageRequest) -> list[NodeSeries]:
    """Return the matching series. Raises InvalidRequestError beyond MAX_VALUES.

    An average is a total divided by the time that the client was sampling in that interval. So a
    task that ran for half of it counts half, and an agent restart does not look like a dip.
    """
    if request.by not in GROUPINGS or not set(request.metrics) <= set(_AGGREGATES):
        raise DefiniteError("this client does not know the grouping or metrics; upgrade it")
    keys = _select_sources(database, request)
    if not keys:
        return []
    window = request.window
    bounds = {"start": window.start_s, "end": window.end_s, "step": window.step_s}
    observed_ms = (
        {0: _HOUR_MS} if request.totals else dict(database.execute(_OBSERVED, bounds).fetchall())
    )
    aggregates = ", ".join(_AGGREGATES[name] for name in request.metrics)
    rows = database.execute(
        f"SELECT series, (time - :start) / :step AS slot, {aggregates} "  # noqa: S608 - constants only
        f"FROM points CROSS JOIN selected USING (source) WHERE {_IN_WINDOW} AND time >= not_before "
        "GROUP BY series, slot ORDER BY series, slot",
        bounds,
    )
    averages = [METRICS[name] == "average" for name in request.metrics]
    results: list[NodeSeries] = []
    try:
        for number, points in itertools.groupby(rows, key=lambda row: row[0]):
            if (len(results) + 1) * window.steps * len(averages) > MAX_VALUES:
                raise too_many_values()
            results.append(_series(keys[number], list(points), averages, observed_ms))
    finally:
        rows.close()
    return results


def _select_sources(database: sqlite3.Connection, request: NodeUsageRequest) -> list[SeriesKey]:
    """Fill the table `selected`, which maps each matching source to an index of the result."""
    filters = {
        "kind": request.by if request.by in (NODE.kind, "service") else "task",
        "namespaces": None if request.namespaces is None else json.dumps(request.namespaces),
        "jobs": json.dumps(request.jobs) if request.jobs else None,
        "services": json.dumps(request.services) if request.services else None,
    }
    jobs = frozenset(request.jobs)
    numbers: dict[SeriesKey, int] = {}
    selected = []
    for source_id, *fields in database.execute(_SOURCES, filters):
        source = Source(*fields)
        series = numbers.setdefault(_key(source, request.by, jobs), len(numbers))
        selected.append((source_id, series, (request.not_before_s or {}).get(source.namespace, 0)))
    database.execute(
        "CREATE TEMP TABLE IF NOT EXISTS selected (source INTEGER PRIMARY KEY, series, not_before)"
    )
    database.execute("DELETE FROM selected")
    database.executemany("INSERT INTO selected VALUES (?, ?, ?)", selected)
    return list(numbers)


def _key(source: Source, group_by: str, requested_jobs: frozenset[str]) -> SeriesKey:
    if group_by == "task":
        return SeriesKey(
            source.namespace, source.job_id, source.task_group, source.name, source.alloc_id
        )
    if group_by == "job":
        # Periodic and dispatched runs count toward their parent, unless requested by name.
        is_separate = source.job_id in requested_jobs or not source.parent_id
        return SeriesKey(source.namespace, source.job_id if is_separate else source.parent_id)
    return SeriesKey(source.namespace, service=source.name if group_by == "service" else "")


def _series(
    key: SeriesKey, rows: Sequence[Any], averages: list[bool], observed_ms: dict[int, float]
) -> NodeSeries:
    first = rows[0][1]
    length = rows[-1][1] - first + 1
    series = NodeSeries(key, first, [False] * length, [[0.0] * length for _ in averages])
    for _, slot, *values in rows:
        series.present[slot - first] = True
        divisor = observed_ms.get(slot, float("inf"))
        for column, value, average in zip(series.columns, values, averages, strict=True):
            column[slot - first] = value / divisor if average else value
    return series
