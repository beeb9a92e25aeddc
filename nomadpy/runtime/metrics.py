"""An agent's counters, gauges and timers, rendered as Nomad's /v1/metrics JSON or as Prometheus text.

Record values with `count`, `gauge` and `observe`, or register a collector that sets gauges on demand. `json_body()` reports the
last complete interval, and `prometheus_text()` reports totals since startup. Each type is limited to MAX_SERIES series, and
drops are counted. Per-task and per-job gauges live in nomadpy/runtime/metric_table.py.
"""

from __future__ import annotations

import bisect
import collections
import functools
import math
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any

import msgspec

from nomadpy.runtime.clock import Clock, SystemClock
from nomadpy.runtime.metric_table import GaugeTable

INTERVAL_S = 10
SAMPLES_KEPT = 256
MAX_SERIES = 2_000
MAX_CALLER_SERIES = 1_000
DROPPED = "nomad.metrics.series_dropped"

Labels = tuple[tuple[str, str], ...]
Key = tuple[str, Labels]

# Colons are not allowed in label names, and are reserved for recording rules in metric names.
_NOT_PROMETHEUS = re.compile(r"[^a-zA-Z0-9_]")
_QUANTILES = (0.5, 0.9, 0.99)


class _Window:
    """The observations of one metric in one interval."""

    __slots__ = ("count", "highest", "lowest", "squares", "total")

    def __init__(self) -> None:
        self.count = 0
        self.total = 0.0
        self.squares = 0.0
        self.lowest = math.inf
        self.highest = -math.inf

    def add(self, value: float) -> None:
        self.count += 1
        self.total += value
        self.squares += value * value
        # Avoid min() and max() on this hot path: they cost more than all of the above.
        if value < self.lowest:
            self.lowest = value
        if value > self.highest:
            self.highest = value

    def deviation(self) -> float:
        """The sample's standard deviation; 0 below two values."""
        if self.count < 2:
            return 0.0
        spread = self.squares - self.total * self.total / self.count
        return math.sqrt(max(spread, 0.0) / (self.count - 1))


class _Interval:
    """All observations since `started_ns`."""

    def __init__(self, started_ns: int) -> None:
        self.started_ns = started_ns
        self.counters: dict[Key, _Window] = {}
        self.timers: dict[Key, _Window] = {}


class _Total:
    """A timer as Prometheus sees it: the sum and count since startup, and quantiles of recent values."""

    __slots__ = ("count", "recent", "total")

    def __init__(self) -> None:
        self.count = 0
        self.total = 0.0
        self.recent: collections.deque[float] = collections.deque(maxlen=SAMPLES_KEPT)

    def add(self, value: float) -> None:
        self.count += 1
        self.total += value
        self.recent.append(value)


class Registry:
    """An agent's metrics. Names are dotted (`nomad.rpc.request`), and timers are in milliseconds.

    Each combination of labels is a series, so keep their cardinality low. Not thread-safe: use it only on the event loop.
    """

    def __init__(self, clock: Clock | None = None, labels: dict[str, str] | None = None) -> None:
        """labels: added to every series, e.g. {"host": "vm"}."""
        self._clock = clock or SystemClock()
        self.monotonic: Callable[[], float] = self._clock.monotonic
        """Returns seconds on the clock that timers are measured with."""
        self._base = labels or {}
        self._refreshers: list[Callable[[], Awaitable[None]]] = []
        self._collectors: list[Callable[[Registry], None]] = []
        self._gauges: dict[Key, float] = {}
        self._tables: list[GaugeTable] = []
        self._collected: dict[Key, float] | None = None
        self._counter_totals: dict[Key, float] = {}
        self._timer_totals: dict[Key, _Total] = {}
        self._caller_totals: dict[Key, float] = {}
        self._cumulative: set[str] = set()
        self.label_callers = True
        """Whether `count_for` adds the label `identity`."""
        self._dropped = 0
        self._finished: _Interval | None = None
        self._begin(self._clock.now_ns())

    def count(self, name: str, amount: float = 1, **labels: str) -> None:
        """Increment a counter by `amount`."""
        key = (name, _labels(labels) if labels else ())
        total = self._counter_totals.get(key)
        if total is None and self._is_full(self._counter_totals):
            return
        self._counter_totals[key] = (total or 0.0) + amount
        window = self._interval().counters.get(key)
        if window is None:
            window = self._current.counters[key] = _Window()
        window.add(amount)

    def count_for(self, name: str, identity: str) -> None:
        """Count a request by caller. Callers are transient, so a new series evicts the least recently used one."""
        key = (name, (("identity", identity),) if self.label_callers else ())
        totals = self._caller_totals
        totals[key] = totals.pop(key, 0.0) + 1
        if len(totals) > MAX_CALLER_SERIES:
            del totals[next(iter(totals))]
        counters = self._interval().counters
        if key not in counters and not self._is_full(counters):
            counters[key] = _Window()
        if key in counters:
            counters[key].add(1)

    def total(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge that only grows, which Prometheus sees as a counter."""
        self._cumulative.add(name)
        self.gauge(name, value, **labels)

    def gauge(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge, which keeps its value until it is set again or dropped.

        A gauge set by a collector lasts for one rendering only. Non-finite values are omitted.
        """
        gauges = self._gauges if self._collected is None else self._collected
        key = (name, _labels(labels))
        if math.isfinite(value) and (key in gauges or not self._is_full(gauges)):
            gauges[key] = value

    def drop_gauge(self, name: str, **labels: str) -> None:
        self._gauges.pop((name, _labels(labels)), None)

    def table(self, *names: str, totals: Iterable[str] = ()) -> GaugeTable:
        """Return a table of per-object gauges. Their names must not be used by any other gauge.

        totals: the names of those that only grow, as in `total`.
        """
        self._cumulative.update(totals)
        table = GaugeTable(names, self._base, _label_text)
        self._tables.append(table)
        return table

    def observe(self, name: str, milliseconds: float, **labels: str) -> None:
        """Record a duration."""
        key = (name, _labels(labels) if labels else ())
        total = self._timer_totals.get(key)
        if total is None:
            if self._is_full(self._timer_totals):
                return
            total = self._timer_totals[key] = _Total()
        total.add(milliseconds)
        window = self._interval().timers.get(key)
        if window is None:
            window = self._current.timers[key] = _Window()
        window.add(milliseconds)

    def meter(self, counters: tuple[str, ...], timer: str) -> Meter:
        """Return a meter that counts and times a hot operation."""
        return Meter(self, counters, timer)

    def observe_since(self, name: str, started_s: float) -> None:
        """Record the time elapsed since `started_s`, a value from `monotonic()`."""
        self.observe(name, (self._clock.monotonic() - started_s) * 1000)

    @contextmanager
    def timed(self, name: str, **labels: str) -> Iterator[None]:
        """Record the block's duration, even if it raises."""
        started = self._clock.monotonic()
        try:
            yield
        finally:
            self.observe(name, (self._clock.monotonic() - started) * 1000, **labels)

    def collect_with(self, collector: Callable[[Registry], None]) -> None:
        """Call `collector` once before every rendering; it sets gauges that are cheap to read and not worth pushing."""
        if collector not in self._collectors:
            self._collectors.append(collector)

    def refresh_with(self, refresher: Callable[[], Awaitable[None]]) -> None:
        """Register a function for `refresh` to await. It takes measurements that need a thread, for a collector to report."""
        self._refreshers.append(refresher)

    async def refresh(self) -> None:
        """Run the asynchronous measurements that collectors cannot take themselves. Call this before rendering."""
        for refresher in self._refreshers:
            await refresher()

    def json_body(self) -> bytes:
        """Return Nomad's MetricsSummary for the last complete interval, or the current one during the first ten seconds."""
        gauges = self._collect()
        current = self._interval()
        interval = self._finished or current
        stamp = datetime.fromtimestamp(interval.started_ns / 1e9, UTC)
        rows = [
            msgspec.json.encode(
                {"Name": name, "Value": value, "Labels": self._all_labels(labels)}
            ).decode()
            for (name, labels), value in sorted(gauges.items())
        ]
        for table in self._tables:
            rows += table.json_rows()
        body = {
            "Timestamp": stamp.strftime("%Y-%m-%d %H:%M:%S +0000 UTC"),
            "Gauges": msgspec.Raw(f"[{','.join(rows)}]".encode()),
            "Points": [],
            "Counters": [
                self._sampled(key, w) for key, w in sorted(interval.counters.items(), key=_by_key)
            ],
            "Samples": [
                self._sampled(key, w) for key, w in sorted(interval.timers.items(), key=_by_key)
            ],
            "PrecisionGauges": [],
        }
        return msgspec.json.encode(body)

    def prometheus_text(self) -> str:
        """The text exposition format, version 0.0.4."""
        gauges = self._collect()
        lines: list[str] = []
        for name, rows in _by_name(gauges):
            lines.append(self._gauge_header(name))
            lines += [_line(name, self._all_labels(labels), value) for labels, value in rows]
        for table in self._tables:
            lines.extend(table.lines(prometheus_name, self._gauge_header))
        for name, rows in _by_name(self._counter_totals | self._caller_totals):
            lines.append(_header(name, "counter"))
            lines += [_line(name, self._all_labels(labels), value) for labels, value in rows]
        for name, timers in _by_name(self._timer_totals):
            lines.append(_header(name, "summary"))
            for labels, total in timers:
                all_labels = self._all_labels(labels)
                ordered = sorted(total.recent)
                lines += [
                    _line(name, {**all_labels, "quantile": str(q)}, _quantile(ordered, q))
                    for q in _QUANTILES
                ]
                lines.append(_line(name + "_sum", all_labels, total.total))
                lines.append(_line(name + "_count", all_labels, total.count))
        return "\n".join(lines) + "\n"

    def _gauge_header(self, name: str) -> str:
        return _header(name, "counter" if name in self._cumulative else "gauge")

    def _interval(self) -> _Interval:
        now = self._clock.now_ns()
        # A clock that jumped back starts a new interval too: an interval in the future would never end.
        if not self._current.started_ns <= now < self._interval_end_ns:
            idle = now >= self._interval_end_ns + INTERVAL_S * 1_000_000_000
            finished = self._current
            started = now - now % (INTERVAL_S * 1_000_000_000)
            self._begin(started)
            self._finished = _Interval(started - INTERVAL_S * 1_000_000_000) if idle else finished
        return self._current

    def _begin(self, started_ns: int) -> None:
        self._current = _Interval(started_ns)
        self._interval_end_ns = started_ns + INTERVAL_S * 1_000_000_000

    def _collect(self) -> dict[Key, float]:
        """Run the collectors and return all gauges."""
        self._collected = {}
        try:
            for collector in self._collectors:
                collector(self)
            if dropped := self._dropped + sum(table.dropped for table in self._tables):
                self._collected[DROPPED, ()] = dropped
            return {**self._gauges, **self._collected}
        finally:
            self._collected = None

    def _is_full(self, series: dict[Key, Any]) -> bool:
        """Whether a new series must be dropped, so that high-cardinality labels cannot exhaust memory."""
        if len(series) < MAX_SERIES:
            return False
        self._dropped += 1
        return True

    def _all_labels(self, labels: Labels) -> dict[str, str]:
        return {**self._base, **dict(labels)}

    def _sampled(self, key: Key, window: _Window) -> dict[str, Any]:
        name, labels = key
        return {
            "Name": name,
            "Count": window.count,
            "Rate": window.total / INTERVAL_S,
            "Sum": window.total,
            "Min": window.lowest,
            "Max": window.highest,
            "Mean": window.total / window.count,
            "Stddev": window.deviation(),
            "Labels": self._all_labels(labels),
        }


class Meter:
    """Counts and times a hot operation: `started_s = meter.begin()`, then `meter.end(started_s)`.

    Equivalent to `count` and `observe_since`, but it looks up the series only once per interval.
    """

    __slots__ = (
        "_counted",
        "_counted_in",
        "_counters",
        "_registry",
        "_timed",
        "_timed_in",
        "_timer",
    )

    def __init__(self, registry: Registry, counters: tuple[str, ...], timer: str) -> None:
        self._registry = registry
        self._counters = counters
        self._timer = timer
        self._counted_in: _Interval | None = None
        self._counted: list[tuple[Key, _Window]] = []
        self._timed_in: _Interval | None = None
        self._timed: tuple[_Total, _Window] | None = None

    def begin(self) -> float:
        """Start an operation, and return the value to pass to `end`."""
        registry = self._registry
        interval = registry._interval()
        if interval is self._counted_in:
            totals = registry._counter_totals
            for key, window in self._counted:
                totals[key] += 1
                window.add(1)
        else:
            for name in self._counters:
                registry.count(name)
            keys: list[Key] = [(name, ()) for name in self._counters]
            if all(key in interval.counters for key in keys):
                self._counted = [(key, interval.counters[key]) for key in keys]
                self._counted_in = interval
        return registry.monotonic()

    def end(self, started_s: float) -> None:
        """Record the end of an operation, successful or not."""
        registry = self._registry
        took_ms = (registry.monotonic() - started_s) * 1000
        if self._timed is not None and registry._interval() is self._timed_in:
            total, window = self._timed
            total.add(took_ms)
            window.add(took_ms)
            return
        registry.observe(self._timer, took_ms)
        key: Key = (self._timer, ())
        interval = registry._interval()
        if key in interval.timers:
            self._timed = registry._timer_totals[key], interval.timers[key]
            self._timed_in = interval


def _labels(labels: dict[str, str]) -> Labels:
    return tuple(sorted(labels.items())) if labels else ()


def _by_key(item: tuple[Key, _Window]) -> Key:
    return item[0]


def _by_name(series: dict[Key, Any]) -> Iterator[tuple[str, list[tuple[Labels, Any]]]]:
    names: dict[str, list[tuple[Labels, Any]]] = {}
    for (name, labels), value in sorted(series.items(), key=lambda item: item[0]):
        names.setdefault(name, []).append((labels, value))
    yield from names.items()


def _quantile(ordered: list[float], quantile: float) -> float:
    if not ordered:
        return math.nan
    return ordered[
        min(len(ordered) - 1, bisect.bisect_left(range(len(ordered)), quantile * len(ordered)))
    ]


@functools.lru_cache(maxsize=4096)
def prometheus_name(name: str) -> str:
    """Return the name of a series or label as Prometheus allows it."""
    fit = _NOT_PROMETHEUS.sub("_", name)
    return fit if fit and not fit[0].isdigit() else "_" + fit


def _header(name: str, kind: str) -> str:
    """Return the HELP and TYPE lines of a metric. The help text is its name in the JSON format, and a timer's unit."""
    metric_name, unit = prometheus_name(name), " in milliseconds" if kind == "summary" else ""
    text = name.replace("\\", "\\\\").replace("\n", "\\n")
    return f"# HELP {metric_name} {text}{unit}\n# TYPE {metric_name} {kind}"


def _line(name: str, labels: dict[str, str], value: float) -> str:
    formatted = "NaN" if math.isnan(value) else repr(float(value))
    return f"{prometheus_name(name)}{_label_text(labels)} {formatted}"


def _label_text(labels: dict[str, str]) -> str:
    text = ",".join(f'{prometheus_name(k)}="{_escaped(v)}"' for k, v in sorted(labels.items()))
    return f"{{{text}}}" if text else ""


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
