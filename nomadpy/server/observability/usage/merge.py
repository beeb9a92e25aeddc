"""Merge the series of many nodes into one response. Pure."""

import operator
from collections.abc import Iterator

from nomadpy.models.usage import (
    MAX_VALUES,
    METRICS,
    NodeSeries,
    NodeUsageRequest,
    SeriesKey,
    UsageSeries,
    too_many_values,
)
from nomadpy.runtime.errors import DefiniteError

_Key = tuple[SeriesKey, str, str]
"""A series and, unless it spans nodes, its node's name and ID."""


class MergedSeries:
    """Accumulates the replies to one query, so that none has to be kept."""

    def __init__(self, query: NodeUsageRequest) -> None:
        self._query = query
        self._series: dict[_Key, NodeSeries] = {}

    def check(self, series: tuple[NodeSeries, ...]) -> None:
        """Raise DefiniteError if a node's reply does not fit the query."""
        query = self._query
        for part in series:
            length = len(part.present)
            lengths = [len(column) for column in part.columns]
            in_window = 0 <= part.first <= query.window.steps - length
            if not in_window or lengths != [length] * len(query.metrics):
                raise DefiniteError("the node returned malformed usage data")

    def add(self, node_id: str, node_name: str, part: NodeSeries) -> None:
        """Add one node's share of a series. Raises InvalidRequestError beyond MAX_VALUES."""
        per_node = self._query.by in ("task", "node")
        merged = self._merged_series(
            (part.key, node_name, node_id) if per_node else (part.key, "", "")
        )
        span = slice(part.first, part.first + len(part.present))
        merged.present[span] = map(operator.or_, merged.present[span], part.present, strict=False)
        for name, merged_column, part_column in zip(
            self._query.metrics, merged.columns, part.columns, strict=True
        ):
            merged_column[span] = map(
                max if METRICS[name] == "max" else operator.add,
                merged_column[span],
                part_column,
                strict=False,
            )

    def series(self) -> list[UsageSeries]:
        """Return the series in the order of their keys, with null for intervals without data."""
        return [
            UsageSeries(
                **key._asdict(),
                node_name=node_name,
                node_id=node_id,
                metrics=self._values(self._series[key, node_name, node_id]),
            )
            for key, node_name, node_id in sorted(self._series)
        ]

    def totals(self) -> Iterator[tuple[SeriesKey, dict[str, float]]]:
        """Yield each series' metrics, for a query with a single interval."""
        for merged in self._series.values():
            values = (column[0] for column in merged.columns)
            yield merged.key, dict(zip(self._query.metrics, values, strict=True))

    def _merged_series(self, key: _Key) -> NodeSeries:
        merged = self._series.get(key)
        if merged is None:
            steps, metrics = self._query.window.steps, self._query.metrics
            if (len(self._series) + 1) * steps * len(metrics) > MAX_VALUES:
                raise too_many_values()
            # Clients store nothing for a service without traffic, so its gaps are zeros.
            present = [self._query.by == "service"] * steps
            merged = NodeSeries(key[0], 0, present, [[0.0] * steps for _ in metrics])
            self._series[key] = merged
        return merged

    def _values(self, merged: NodeSeries) -> dict[str, list[float | None]]:
        values: dict[str, list[float | None]] = {}
        for name, column in zip(self._query.metrics, merged.columns, strict=True):
            # Significant digits, because a short task is a tiny fraction of a long interval.
            fractional = name == "Tasks" or name.endswith("MHz")
            values[name] = [
                (float(f"{value:.6g}") if fractional else round(value)) if present else None
                for value, present in zip(column, merged.present, strict=True)
            ]
        return values
