"""Charts specific to cluster runs: leadership, operations, resource usage and violations.

Shared charts are in nomadpy/faults/reports/charts.py.
"""

import math
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from html import escape
from typing import Any

from jepsen_style.checkers.performance import AWAY, is_write, longest_outage
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import OBSERVER, SCALES, Call, History
from nomadpy.faults.reports.charts import (
    CHARACTER,
    MAX_SHAPES,
    ROW,
    TYPES,
    Axis,
    S,
    key,
    label,
    lines_key,
    rules,
)

MAX_NEAR = 400
"""How many operations to show in addition to those that a verdict depends on."""

_GAINED = re.compile(r"^(\S+Z) .*leadership gained: .*\bterm=(\d+)")
_LOST = re.compile(r"^(\S+Z) .*leadership lost: .*\bterm=(\d+)")


# -- lanes ----------------------------------------------------------------------------------------------------------


def leader_lanes(
    history: History, nodes: Sequence[str], logs: Mapping[str, str], began_ns: int, axis: Axis
) -> str:
    """Chart leadership by term from the logs, and as each node reported it."""
    # A leader that is not one of the polled nodes is shown by its address.
    reported_leaders = [str(op.value) for op in history.events(OBSERVER) if op.f == "leader"]
    leaders = dict.fromkeys([*nodes, *(a for a in reported_leaders if a not in AWAY)])
    colors = {n: f"node{i % 7}" for i, n in enumerate(leaders)}
    shapes = [label(17, "term")]
    for start, end, node, term in _terms(logs, began_ns, axis.end_ns):
        shapes.append(
            axis.bar(
                start,
                end,
                6,
                14,
                colors.get(node, "nobody"),
                f"term {term}: {node} was the leader",
            )
        )
        if axis.x(end) - axis.x(start) > CHARACTER * (len(term) + 1):
            shapes.append(f"<text x={axis.x(start) + 3:.1f} y=17 class=on>{escape(term)}</text>")
    for row, node in enumerate(nodes, 1):
        y = 6 + row * ROW
        shapes.append(label(y + 11, node))
        leader_events = [
            op for op in history.events(OBSERVER) if op.f == "leader" and op.node == node
        ]
        end_times = [*(op.time for op in leader_events[1:]), axis.end_ns]
        for op, end in zip(leader_events, end_times, strict=False):
            leader = str(op.value)
            words = {"": "no leader", "?": "no response"}.get(leader, f"{leader} leads")
            kind = colors.get(leader, "silent" if leader == "?" else "nobody")
            shapes.append(axis.bar(op.time, end, y, 14, kind, f"{node}: {words}"))
    marks = [(kind, f"{node} leads") for node, kind in colors.items()]
    return key([*marks, ("nobody", "no leader"), ("silent", "no response")]) + axis.svg(
        8 + ROW * (len(nodes) + 1), shapes
    )


def _terms(logs: Mapping[str, str], began_ns: int, end_ns: int) -> list[tuple[int, int, str, str]]:
    """Return (start, end, node, term). A killed leader logs no step-down, so its term lasts until the next."""
    gained: list[tuple[int, str, str]] = []
    lost: dict[tuple[str, str], int] = {}
    for node, text in logs.items():
        for line in text.splitlines():
            if match := _GAINED.match(line):
                gained.append((_since(match[1], began_ns), node, match[2]))
            elif match := _LOST.match(line):
                lost[node, match[2]] = _since(match[1], began_ns)
    gained.sort()
    spans = []
    for place, (start, node, term) in enumerate(gained):
        following = gained[place + 1][0] if place + 1 < len(gained) else end_ns
        until = min(lost.get((node, term), following), following)
        if until < start:
            # The node's clock jumped during the term.
            until = following
        if until > 0:
            spans.append((max(0, start), until, node, term))
    return spans


def _since(stamp: str, began_ns: int) -> int:
    """Convert an RFC 3339 log timestamp to nanoseconds since the run began."""
    logged_at = datetime.fromisoformat(stamp).astimezone(UTC)
    return int(logged_at.timestamp() * 1e6) * 1000 - began_ns


def load_lanes(history: History, known: Sequence[str], axis: Axis) -> str:
    """Chart the CPU and memory usage of each node."""
    samples: dict[str, list[tuple[int, dict[str, Any]]]] = {}
    for op in history.events(SCALES):
        if op.f == "load":
            samples.setdefault(op.node, []).append((op.time, op.value))
    if not samples:
        return "<p>Resource usage was not measured.</p>"
    # Each node keeps the color that it has as leader.
    nodes = [*known, *sorted(samples.keys() - set(known))]
    parts = [lines_key((f"line node{i % 7}", "", node) for i, node in enumerate(nodes))]
    for metric, unit, min_scale in (("cpu_percent", "% CPU", 100.0), ("rss_mb", "MB", 100.0)):
        top = max(min_scale, *(v[metric] for series in samples.values() for _, v in series))
        top = math.ceil(top / 50) * 50
        shapes = [label(12, f"{top:g} {unit}"), label(80, "0"), *rules((6, 78))]
        for place, node in enumerate(nodes):
            shapes += [
                f"<polyline points='{points}' class='line node{place % 7}'><title>{escape(node)}</title></polyline>"
                for points in _line_segments(axis, samples.get(node, []), metric, top)
            ]
        parts.append(axis.svg(80, shapes))
    return "".join(parts)


def _line_segments(
    axis: Axis, samples: Sequence[tuple[int, dict[str, Any]]], metric: str, top: float
) -> list[str]:
    """Return a line's segments, with gaps where the node was down for several seconds."""
    pieces: list[list[str]] = [[]]
    before = None
    for time, value in samples:
        if before is not None and time - before > 3 * S:
            pieces.append([])
        before = time
        pieces[-1].append(f"{axis.x(time):.1f},{78 - 72 * value[metric] / top:.1f}")
    return [" ".join(piece) for piece in pieces if piece]


# -- operations -----------------------------------------------------------------------------------------------------


def operations(calls: Sequence[Call], axis: Axis, results: Sequence[Result]) -> str:
    """Chart one row per process and one bar per operation."""
    row_of = _worker_rows(calls)
    rows = len(set(row_of.values()))
    shapes = []
    decisive = {time_ns for r in results if r.valid is False for time_ns in r.moments}
    # Sampling each row by time leaves a gap only where its worker was idle.
    is_crowded = sum(call.done.type == "ok" for call in calls) > MAX_SHAPES
    spacing_ns = (axis.end_ns - axis.start_ns) * rows // MAX_SHAPES if is_crowded else 0
    next_due_ns = [0] * rows
    for call in calls:
        row = row_of[call.invoke.process]
        if call.done.type == "ok" and call.start_ns not in decisive:
            if call.start_ns < next_due_ns[row] and call.done.time - call.start_ns < spacing_ns:
                continue
            next_due_ns[row] = call.start_ns + spacing_ns
        y = 4 + row * 11
        kind = f"{call.outcome} cause" if call.start_ns in decisive else call.outcome
        shapes.append(axis.bar(call.start_ns, call.done.time, y, 8, kind, call.describe()))
    # Unknown outcomes are few and matter most: they are drawn over the others.
    shapes.sort(key=lambda shape: "class='info'" in shape)
    height = 8 + 11 * max(1, rows)
    shapes += _violation_markers(axis, height, results)
    shapes += [label(12 + row * 11, f"{row}") for row in range(rows)]
    note = " Only a sample of the successful operations is shown." if is_crowded else ""
    text = f"<p>Each row is one worker.{note}</p>"
    marks = [*TYPES, ("fault", "fault"), ("offence", "violation")]
    return key(marks) + text + axis.svg(height, shapes)


def _worker_rows(calls: Sequence[Call]) -> dict[int, int]:
    """Return each process's row. Processes that never overlap share one, because a client gets a new number after an unknown outcome."""
    last_ns = {call.invoke.process: call.done.time for call in calls}
    taken_until_ns: dict[int, int] = {}
    row_of: dict[int, int] = {}
    for call in calls:
        if (process := call.invoke.process) not in row_of:
            free = (row for row, until_ns in taken_until_ns.items() if until_ns < call.start_ns)
            row_of[process] = next(free, len(taken_until_ns))
            taken_until_ns[row_of[process]] = last_ns[process]
    return row_of


def _violation_markers(axis: Axis, height: float, results: Sequence[Result]) -> list[str]:
    return [
        f"<line x1={axis.x(m):.1f} x2={axis.x(m):.1f} y1=0 y2={height:.0f} class=offence>"
        f"<title>{escape(r.summary)}</title></line>"
        for r in results
        if r.valid is False
        for m in r.moments
        if axis.start_ns <= m <= axis.end_ns
    ]


def offence(history: History, calls: Sequence[Call], result: Result) -> str:
    """Chart the operations around a violation, on the same key if it has one."""
    if not result.moments:
        return ""
    first, last = min(result.moments), max(result.moments)
    margin = max(S // 20, (last - first) // 10)
    window = (max(0, first - margin), last + margin)
    axis = Axis(history, window)
    nearby = [c for c in calls if c.done.time >= window[0] and c.start_ns <= window[1]]
    keys = {c.invoke.key for c in nearby if c.start_ns in result.moments}
    same_key = [c for c in nearby if c.invoke.key in keys] or nearby
    # Keep every operation that the verdict depends on, plus the nearest others.
    causes = [c for c in nearby if c.start_ns in result.moments]
    same_key = [c for c in same_key if c.start_ns not in result.moments]
    same_key.sort(key=lambda c: min(abs(c.start_ns - time_ns) for time_ns in result.moments))
    rows: dict[int, int] = {}
    shapes = []
    for call in [*causes, *same_key[:MAX_NEAR]]:
        y = 4 + 14 * rows.setdefault(call.invoke.process, len(rows))
        kind = f"{call.outcome} cause" if call.start_ns in result.moments else call.outcome
        shapes.append(axis.bar(call.start_ns, call.done.time, y, 11, kind, call.describe()))
    shapes += [label(13 + 14 * row, f"process {process}") for process, row in rows.items()]
    height = 8 + 14 * max(1, len(rows))
    key_suffix = f" on {escape(', '.join(sorted(keys - {''})))}" if keys - {""} else ""
    return f"<p>Operations{key_suffix} around the violation:</p>" + axis.svg(
        height, [*shapes, *_violation_markers(axis, height, [result])]
    )


_DASHES = ("", "6 2", "2 2", "8 2 2 2")


def rate(calls: Sequence[Call], axis: Axis) -> str:
    """Chart responses per second by function and outcome, and the longest write outage."""
    counts: dict[tuple[str, str], dict[int, int]] = {}
    for call in calls:
        series = counts.setdefault((call.invoke.f, call.outcome), {})
        second = call.done.time // S
        series[second] = series.get(second, 0) + 1
    top = max((n for s in counts.values() for n in s.values()), default=1)
    seconds = range(axis.end_ns // S + 1)
    writes = {c.invoke.f for c in calls if is_write(c)}
    functions = sorted({f for f, _ in counts}, key=lambda f: (f in writes, f))
    shapes = [label(12, f"{top} per second"), label(152, "0"), *rules((8, 150))]
    marks = []
    for (f, kind), series in sorted(counts.items()):
        points = " ".join(
            f"{axis.x(s * S + S // 2):.1f},{150 - 142 * series.get(s, 0) / top:.1f}"
            for s in seconds
        )
        dash = _DASHES[functions.index(f) % len(_DASHES)]
        marks.append((f"line {kind}", dash, f"{f} {kind}"))
        shapes.append(
            f"<polyline points='{points}' class='line {kind}' stroke-dasharray='{dash}'>"
            f"<title>{escape(f)} {kind}</title></polyline>"
        )
    start, end = longest_outage([c for c in calls if c.invoke.phase in ("", "safety")])
    tooltip = f"longest write outage: {(end - start) / S:.2f} s"
    if end:
        shapes.append(axis.bar(start, end, 153, 6, "offence", tooltip))
    return lines_key(marks) + f"<p>The bar below marks the {tooltip}.</p>" + axis.svg(162, shapes)
