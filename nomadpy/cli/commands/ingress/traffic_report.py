"""Format request figures for a terminal of 80 columns. Pure."""

import math
from collections.abc import Iterator, Sequence

from nomadpy.cli.core.output import duration, pairs, stamp, table
from nomadpy.models.network.requests import (
    STUCK_S,
    Figures,
    LoggedRequest,
    PathRequests,
    RequestFigures,
    ServiceRequests,
    merge_stuck,
)
from nomadpy.models.usage import UsageHistory
from nomadpy.runtime.printable import one_line, size
from nomadpy.runtime.units import SECOND

MAX_PATHS = 5
REQUESTS_HEADER = "Time                  Status  Latency  Request"
_BARS = " ▁▂▃▄▅▆▇█"
_WIDTH = 80
_LABEL_WIDTH = 9
_PATH_WIDTH = 44
_BROKEN_WIDTH = len("  Broken")
_MAX_RELEASES = 5


def sections(figures: RequestFigures, stack: str = "") -> Iterator[tuple[str, str]]:
    """Yield the title and text of each section. A stack's services have their names from Compose."""
    stuck = merge_stuck(row for service in figures.services for row in service.stuck_paths)
    if stuck:
        waiting = (
            [
                _shortened(f"{row.method} {row.path}", _PATH_WIDTH),
                f"{row.requests:,}",
                duration(row.longest_seconds * SECOND),
            ]
            for row in stuck[:MAX_PATHS]
        )
        yield "Stuck Requests", table("Path|Waiting|Longest", waiting)
    if figures.connections:
        yield "Open Connections", _connections(figures, stack)
    if not figures.total.requests:
        return
    if figures.history:
        yield f"History ({duration(figures.step_seconds * SECOND)} per column)", _charts(figures)
    with_broken = figures.total.broken > 0
    rows = (
        [
            _service_name(service, stack),
            *_cells(service, with_broken=with_broken),
            next(iter(service.urls), ""),
        ]
        for service in figures.services
    )
    yield "Routes", table(f"Service|{_headings(with_broken=with_broken)}|URL", rows)
    has_several_hosts = len({path.host for s in figures.services for path in s.busiest_paths}) > 1
    failing = [path for service in figures.services for path in service.failing_paths]
    failing.sort(key=lambda path: -(path.errors + path.broken))
    slowest = [path for service in figures.services for path in service.slowest_paths]
    slowest.sort(key=lambda path: (-path.slow, -path.p95_ms))
    for title, paths in (("Most Failing Paths", failing), ("Slowest Paths", slowest)):
        if paths:
            yield (
                title,
                _path_table(
                    paths[:MAX_PATHS], with_hosts=has_several_hosts, with_broken=with_broken
                ),
            )


def notes(figures: RequestFigures) -> Iterator[str]:
    """Yield what the reader must know about the figures' limits."""
    if figures.sampled:
        yield "Paths and latencies are estimated from a sample, because traffic was heavy."
    if figures.complete_since > figures.since:
        yield f"Some requests before {stamp(figures.complete_since * SECOND)} are no longer counted."
    if figures.paths_hidden:
        yield "Paths are hidden, because this token lacks the read-logs capability."


def usage_table(usage: UsageHistory, stack: str) -> str:
    """Format each service's latest and highest CPU and memory usage."""
    rows = []
    for series in usage.series:
        cpu_mhz = [value for value in series.metrics["CPUMHz"] if value is not None]
        memory = [value for value in series.metrics["MemoryBytes"] if value is not None]
        rows.append(
            [
                series.job_id.removeprefix(f"{stack}-"),
                f"{cpu_mhz[-1]:.0f} MHz" if cpu_mhz else "-",
                f"{max(cpu_mhz):.0f} MHz" if cpu_mhz else "-",
                size(memory[-1]) if memory else "-",
                size(max(memory)) if memory else "-",
                round(sum(filter(None, series.metrics["Restarts"]))),
            ]
        )
    return table("Service|CPU|Peak CPU|Memory|Peak Memory|Restarts", rows)


def request_line(request: LoggedRequest) -> str:
    """Format a row below REQUESTS_HEADER."""
    return one_line(
        f"{stamp(request.time)}  {request.status:<6}  {_latency(request.latency_ms):<7}  "
        f"{request.method} {request.host}{request.path}"
    )


def summary(figures: RequestFigures) -> str:
    """Format the totals. The rate counts from the period's first request."""
    total = figures.total
    period = ("Period", f"{stamp(figures.since * SECOND)} to {stamp(figures.until * SECOND)}")
    count = sum(service.stuck for service in figures.services)
    stuck = [("Stuck", f"{count:,} with no response for {STUCK_S}s or more")] if count else []
    if not total.requests:
        return pairs([period, ("Requests", "0"), *stuck])
    first_s = next((row.timestamp for row in figures.history if row.requests), figures.since)
    rate = _rate(total.requests / max(figures.until - first_s, 1))
    percentiles = {"p50": total.p50_ms, "p95": total.p95_ms, "p99": total.p99_ms}
    broken = f"{_count(total.broken, total)} got a 4xx status from pages that used to work"
    return pairs(
        [
            period,
            ("Requests", f"{total.requests:,} ({rate})"),
            ("Errors", _count(total.errors, total)),
            *([("Broken", broken)] if total.broken else []),
            *stuck,
            ("Latency", ", ".join(f"{name} {_latency(ms)}" for name, ms in percentiles.items())),
        ]
    )


def _connections(figures: RequestFigures, stack: str) -> str:
    rows = (
        [row.job_id.removeprefix(f"{stack}-"), one_line(row.peer), f"{row.count:,}"]
        for row in figures.connections
    )
    return (
        table("Service|Connected To|Connections", rows)
        + "\n\nA peer with one connection per stuck request is probably not responding."
        + "\nIf every peer has far fewer, check for an exhausted connection or worker pool."
    )


def _charts(figures: RequestFigures) -> str:
    history = figures.history
    step_s = figures.step_seconds
    rates = [row.requests / row.seconds for row in history]
    error_ratios = [row.errors / (row.requests or 1) for row in history]
    latencies_ms = [row.p95_ms for row in history]
    lines = [
        _chart("Requests", rates, _rate(max(rates))),
        _chart("Errors", error_ratios, _percent(max(error_ratios))),
    ]
    if figures.total.broken:
        broken_ratios = [row.broken / (row.requests or 1) for row in history]
        lines.append(_chart("Broken", broken_ratios, _percent(max(broken_ratios))))
    lines.append(_chart("p95", latencies_ms, _latency(max(latencies_ms))))
    for mark in figures.releases[-_MAX_RELEASES:]:
        column = _LABEL_WIDTH + (mark.time // SECOND - figures.since) // step_s
        label = one_line(f"{mark.job_id[:14]} {mark.label}".strip())
        # A release's effects are to the right of its mark, so its label goes there if it fits.
        after = f"{' ' * column}^ {label}"
        lines.append(after if len(after) <= _WIDTH else f"{label} ^".rjust(column + 1))
    return "\n".join(lines)


def _chart(label: str, values: Sequence[float], peak: str) -> str:
    highest = max(values) or 1
    bars = "".join(_BARS[math.ceil(value / highest * (len(_BARS) - 1))] for value in values)
    return f"{label:<{_LABEL_WIDTH}}{bars} ≤{peak}"


def _path_table(paths: Sequence[PathRequests], *, with_hosts: bool, with_broken: bool) -> str:
    width = _PATH_WIDTH - _BROKEN_WIDTH if with_broken else _PATH_WIDTH
    rows = []
    for path in paths:
        name = _shortened(f"{path.method} {path.host if with_hosts else ''}{path.path}", width)
        rows.append([name, *_cells(path, with_broken=with_broken)])
    return table(f"Path|{_headings(with_broken=with_broken)}", rows)


def _shortened(text: str, width: int) -> str:
    line = one_line(text)
    half = (width - len("...")) // 2
    return f"{line[:half]}...{line[-half:]}" if len(line) > width else line


def _headings(*, with_broken: bool) -> str:
    return "Requests|Errors|Broken|p50|p95" if with_broken else "Requests|Errors|p50|p95"


def _cells(figures: Figures, *, with_broken: bool) -> list[str]:
    failures = [figures.errors, figures.broken] if with_broken else [figures.errors]
    return [
        f"{figures.requests:,}",
        *(_percent(count / (figures.requests or 1)) for count in failures),
        _latency(figures.p50_ms),
        _latency(figures.p95_ms),
    ]


def _service_name(service: ServiceRequests, stack: str) -> str:
    return service.jobs[0].removeprefix(f"{stack}-") if stack else service.service


def _count(count: int, total: Figures) -> str:
    return f"{count:,} ({_percent(count / total.requests)})"


def _percent(ratio: float) -> str:
    return "<1%" if 0 < ratio < 0.01 else f"{ratio:.0%}"


def _rate(per_s: float) -> str:
    if per_s < 0.1:
        return f"{per_s * 3600:.0f}/h"
    return f"{per_s:.1f}/s" if per_s < 10 else f"{per_s:.0f}/s"


def _latency(latency_ms: int) -> str:
    return f"{latency_ms}ms" if latency_ms < 1000 else f"{latency_ms / 1000:.1f}s"
