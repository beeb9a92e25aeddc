"""An agent's counters, gauges and timers, rendered as Nomad's /v1/metrics JSON or as Prometheus text.

Record values with `count`, `gauge` and `observe`, or register a collector that sets gauges on demand. `json_body()` reports the
last complete interval, and `prometheus_text()` reports totals since startup. Each type is limited to MAX_SERIES series, and
drops are counted. Per-task and per-job gauges live in nomadpy/runtime/metric_table.py.

Requests only append a duration to a list or increment an integer. Those are aggregated in bulk: before a rendering, at the end
of an interval, and when a list is full.
"""

import bisect
import collections
import functools
import math
import operator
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
_MAX_PENDING = 256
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

    def add(self, value: float, times: int = 1) -> None:
        self.count += times
        self.total += value * times
        self.squares += value * value * times
        # Avoid min() and max() on this hot path: they cost more than all of the above.
        if value < self.lowest:
            self.lowest = value
        if value > self.highest:
            self.highest = value

    def add_all(self, values: list[float]) -> None:
        self.count += len(values)
        self.total += sum(values)
        self.squares += sum(map(operator.mul, values, values, strict=False))
        self.lowest = min(self.lowest, *values)
        self.highest = max(self.highest, *values)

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
        self.counters: dict[Key, _Window] = collections.defaultdict(_Window)
        self.timers: dict[Key, _Window] = collections.defaultdict(_Window)


class _Total:
    """A timer as Prometheus sees it: the sum and count since startup, and quantiles of recent values."""

    __slots__ = ("count", "pending", "recent", "total")

    def __init__(self) -> None:
        self.count = 0
        self.total = 0.0
        self.recent: collections.deque[float] = collections.deque(maxlen=SAMPLES_KEPT)
        self.pending: list[float] = []

    def aggregate(self, window: _Window) -> None:
        window.add_all(self.pending)
        self.count += len(self.pending)
        self.total += sum(self.pending)
        self.recent.extend(self.pending)
        self.pending.clear()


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
        self._pending_calls: dict[tuple[str, str], int] = {}
        self._pending_meters: list[Meter] = []
        self._cumulative: set[str] = set()
        self.label_callers = True
        """Whether `count_for` adds the label `identity`."""
        self._dropped = 0
        self._finished: _Interval | None = None
        # Timers read the monotonic clock anyway, so they check the wall clock only from this time on.
        self._interval_end_s = -math.inf
        self._begin(self._clock.now_ns())

    def count(self, name: str, amount: float = 1, **labels: str) -> None:
        """Increment a counter by `amount`."""
        self._interval()
        self._add_count((name, _labels(labels) if labels else ()), amount)

    def count_for(self, name: str, identity: str) -> None:
        """Count a request by caller. Callers are transient, so a new series evicts the least recently used one."""
        if self.monotonic() >= self._interval_end_s:
            self._interval()
        calls, key = self._pending_calls, (name, identity)
        calls[key] = calls.pop(key, 0) + 1
        if len(calls) >= _MAX_PENDING:
            self._aggregate_calls()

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
        if self.monotonic() >= self._interval_end_s:
            self._interval()
        total.pending.append(milliseconds)
        if len(total.pending) >= _MAX_PENDING:
            total.aggregate(self._current.timers[key])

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
            self._aggregate()
            idle = now >= self._interval_end_ns + INTERVAL_S * 1_000_000_000
            finished = self._current
            started = now - now % (INTERVAL_S * 1_000_000_000)
            self._begin(started)
            self._finished = _Interval(started - INTERVAL_S * 1_000_000_000) if idle else finished
        self._interval_end_s = self.monotonic() + (self._interval_end_ns - now) / 1e9
        return self._current

    def _begin(self, started_ns: int) -> None:
        self._current = _Interval(started_ns)
        self._interval_end_ns = started_ns + INTERVAL_S * 1_000_000_000

    def _add_count(self, key: Key, amount: float, times: int = 1) -> None:
        total = self._counter_totals.get(key)
        if total is not None or not self._is_full(self._counter_totals):
            self._counter_totals[key] = (total or 0.0) + amount * times
            self._current.counters[key].add(amount, times)

    def _aggregate(self) -> None:
        """Add everything that is pending to the totals and to the current interval."""
        for meter in self._pending_meters:
            for name in meter._counters:
                self._add_count((name, ()), 1, meter._pending)
            meter._pending = 0
        self._pending_meters.clear()
        self._aggregate_calls()
        for key, total in self._timer_totals.items():
            if total.pending:
                total.aggregate(self._current.timers[key])

    def _aggregate_calls(self) -> None:
        totals, counters = self._caller_totals, self._current.counters
        for (name, identity), times in self._pending_calls.items():
            key = (name, (("identity", identity),) if self.label_callers else ())
            totals[key] = totals.pop(key, 0.0) + times
            if len(totals) > MAX_CALLER_SERIES:
                del totals[next(iter(totals))]
            if key in counters or not self._is_full(counters):
                counters[key].add(1, times)
        self._pending_calls.clear()

    def _collect(self) -> dict[Key, float]:
        """Run the collectors, bring all series up to date, and return all gauges."""
        self._collected = {}
        try:
            for collector in self._collectors:
                collector(self)
            self._aggregate()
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

    Equivalent to `count` and `observe_since`, without looking up the series.
    """

    __slots__ = ("_counters", "_durations", "_pending", "_registry", "_timer")

    def __init__(self, registry: Registry, counters: tuple[str, ...], timer: str) -> None:
        self._registry = registry
        self._counters = counters
        self._timer = timer
        self._pending = 0
        self._durations: list[float] | None = None

    def begin(self) -> float:
        """Start an operation, and return the value to pass to `end`."""
        registry = self._registry
        if (now_s := registry.monotonic()) >= registry._interval_end_s:
            registry._interval()
        if not self._pending:
            registry._pending_meters.append(self)
        self._pending += 1
        return now_s

    def end(self, started_s: float) -> None:
        """Record the end of an operation, successful or not."""
        registry, durations = self._registry, self._durations
        now_s = registry.monotonic()
        took_ms = (now_s - started_s) * 1000
        if (
            durations is not None
            and len(durations) < _MAX_PENDING
            and now_s < registry._interval_end_s
        ):
            durations.append(took_ms)
            return
        registry.observe(self._timer, took_ms)
        if total := registry._timer_totals.get((self._timer, ())):
            self._durations = total.pending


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
