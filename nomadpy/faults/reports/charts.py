"""Charts of a run as inline SVG, with a shared time axis and shaded fault periods.

Colors come from the CSS classes in page.py, so the charts work in both themes.
"""

import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from html import escape

from nomadpy.faults.history import Call, History
from nomadpy.faults.reports.statistics import faults, quantile
from nomadpy.runtime.units import SECOND

WIDTH = 1100
LEFT = 150
RIGHT = 16
MAX_SHAPES = 6000
ROW = 18
CHARACTER = 6.2
"""The approximate width of a label character."""
S = SECOND
TYPES = (
    ("ok", "ok"),
    ("conflict", "expected conflict"),
    ("fail", "failed"),
    ("info", "unknown outcome"),
)
"""Operation outcomes, as labeled in the legend."""


class Axis:
    """The time axis that a run's charts share."""

    def __init__(self, history: History, window: tuple[int, int] | None = None) -> None:
        """window: (start, end) in nanoseconds. Defaults to the entire run."""
        last = max(1, history.ops[-1].time if history.ops else 1)
        self.start_ns, self.end_ns = window or (0, last)
        self.faults = faults(history)
        heals = [op.time for op in history.ops if op.f == "heal"]
        self._heal = heals[0] if heals else None

    def x(self, ns: int) -> float:
        """Return a time's x coordinate within the chart."""
        part = (ns - self.start_ns) / (self.end_ns - self.start_ns)
        return LEFT + (WIDTH - LEFT - RIGHT) * min(1.0, max(0.0, part))

    def bar(self, start: int, end: int, y: float, height: float, kind: str, tooltip: str) -> str:
        """Draw a time span."""
        width = max(0.8, self.x(end) - self.x(start))
        return (
            f"<rect x={self.x(start):.1f} y={y:.1f} width={width:.1f} height={height:.1f} class='{kind}'>"
            f"<title>{escape(tooltip)}</title></rect>"
        )

    def svg(self, height: float, shapes: Iterable[str]) -> str:
        """Return a complete chart, with 20 pixels at the bottom for the time axis."""
        behind = [
            self.bar(s, e, 0, height, "fault", description)
            for s, e, description in self.faults
            if e >= self.start_ns and s <= self.end_ns
        ]
        if self._heal is not None and self.start_ns <= self._heal <= self.end_ns:
            x = self.x(self._heal)
            behind.append(f"<line x1={x:.1f} x2={x:.1f} y1=0 y2={height:.0f} class=heal />")
        step = _round_step((self.end_ns - self.start_ns) / S / 10)
        second = math.ceil(self.start_ns / S / step) * step
        while second * S <= self.end_ns:
            x = self.x(int(second * S))
            behind.append(
                f"<line x1={x:.1f} x2={x:.1f} y1={height:.0f} y2={height + 4:.0f} class=tick />"
            )
            behind.append(
                f"<text x={x:.1f} y={height + 15:.0f} text-anchor=middle>{second:g} s</text>"
            )
            second += step
        return (
            f"<svg viewBox='0 0 {WIDTH} {height + 20:.0f}' xmlns='http://www.w3.org/2000/svg'>"
            f"{''.join(behind)}{''.join(shapes)}</svg>"
        )


def _round_step(raw: float) -> float:
    power: float = 10.0 ** math.floor(math.log10(max(raw, 0.001)))
    return next(f * power for f in (1, 2, 5, 10) if f * power >= raw or f == 10)


def label(y: float, text: str) -> str:
    max_length = int((LEFT - 8) / CHARACTER)
    truncated = text if len(text) <= max_length else f"{text[: max_length - 1]}…"
    return f"<text x={LEFT - 6} y={y:.0f} text-anchor=end>{escape(truncated)}<title>{escape(text)}</title></text>"


def key(marks: Iterable[tuple[str, str]]) -> str:
    spans = "".join(
        f"<span><svg class=mark viewBox='0 0 14 10'><rect width=14 height=10 class='{kind}' /></svg>{escape(word)}</span>"
        for kind, word in marks
    )
    return f"<p class=key>{spans}</p>"


def lines_key(marks: Iterable[tuple[str, str, str]]) -> str:
    spans = "".join(
        f"<span><svg class=mark viewBox='0 0 26 10'><line x1=0 x2=26 y1=5 y2=5 class='{kind}' stroke-dasharray='{dash}' />"
        f"</svg>{escape(word)}</span>"
        for kind, dash, word in marks
    )
    return f"<p class='key wide'>{spans}</p>"


def fault_lanes(axis: Axis) -> str:
    """Draw a row for each kind of fault, labeled with its targets."""
    names = list(dict.fromkeys(description.split(" ")[0] for _, _, description in axis.faults))
    if not names:
        return ""
    shapes = []
    for row, name in enumerate(names):
        y = 4 + row * ROW
        shapes.append(label(y + 11, name))
        for start, end, description in axis.faults:
            nemesis, _, targets = description.partition(" ")
            if nemesis != name:
                continue
            shapes.append(axis.bar(start, end, y, 14, "struck", description))
            targets = _affected(targets)
            if not targets:
                continue
            fits = int((axis.x(end) - axis.x(start)) / CHARACTER) - 1
            # A label that does not fit goes after its bar, because the same fault never repeats immediately.
            x, kind = (axis.x(start), "on") if len(targets) <= fits else (axis.x(end), "after")
            shapes.append(f"<text x={x + 4:.1f} y={y + 11} class={kind}>{escape(targets)}</text>")
    return axis.svg(6 + ROW * len(names), shapes)


def _affected(words: str) -> str:
    """Return a fault's targets. For a partition, this is the smallest group cut off from the same peers."""
    pairs = re.findall(r"([^\s;]+) -/-> ([^\s;]+)", words)
    if not pairs:
        return words
    cut_from: dict[str, set[str]] = {}
    for first, other in pairs:
        cut_from.setdefault(first, set()).add(other)
        cut_from.setdefault(other, set()).add(first)
    groups: dict[frozenset[str], list[str]] = {}
    for node, others in sorted(cut_from.items()):
        groups.setdefault(frozenset(others), []).append(node)
    smallest = min(len(group) for group in groups.values())
    smallest_groups = [group for group in groups.values() if len(group) == smallest]
    return ", ".join(node for group in smallest_groups for node in group)


def latency(
    calls: Sequence[Call], axis: Axis, is_write: Callable[[Call], bool] | None = None
) -> str:
    """Chart operation latencies on a logarithmic axis. is_write: optionally identifies writes, which are drawn as squares."""
    stride = max(1, math.ceil(len(calls) / MAX_SHAPES))
    shapes = _decades()
    # A single count would skip some kinds of operation altogether when they take turns.
    counts = Counter[str]()
    for call in calls:
        number = counts[call.invoke.f]
        counts[call.invoke.f] += 1
        if call.done.type == "ok" and number % stride:
            continue
        x, y = axis.x(call.start_ns), _log_y((call.done.time - call.start_ns) / 1e6)
        kind = f"{call.outcome} dot"
        if is_write is None or not is_write(call):
            shapes.append(f"<circle cx={x:.1f} cy={y:.1f} r=1.5 class='{kind}' />")
        else:
            shapes.append(
                f"<rect x={x - 1.3:.1f} y={y - 1.3:.1f} width=2.6 height=2.6 class='{kind}' />"
            )
    if is_write is None:
        return key((("ok", "good"), ("fail", "failed"))) + axis.svg(160, shapes)
    return key(TYPES) + "<p>Circles are reads, and squares are writes.</p>" + axis.svg(160, shapes)


def error_rate(calls: Sequence[Call], axis: Axis) -> str:
    """Chart the share of requests that failed, per second or, in a long run, per pixel."""
    step_ns = max(S, (axis.end_ns - axis.start_ns) // WIDTH)
    buckets: dict[int, list[bool]] = {}
    for call in calls:
        buckets.setdefault(call.start_ns // step_ns * step_ns, []).append(call.done.type != "ok")
    shapes = [label(12, "100% failed"), label(52, "0%"), *rules((8, 48))]
    for start, failures in buckets.items():
        if height := 40 * sum(failures) / len(failures):
            tooltip = f"{sum(failures)} of {len(failures)} failed"
            shapes.append(axis.bar(start, start + step_ns, 48 - height, height, "fail", tooltip))
    return axis.svg(52, shapes)


def _log_y(ms: float) -> float:
    # 1 ms at the bottom, 10 s at the top.
    return 152 - 144 * min(4.0, max(0.0, math.log10(max(ms, 1.0)))) / 4


def _decades() -> list[str]:
    shapes = []
    for ms, word in ((1, "1 ms"), (10, "10 ms"), (100, "100 ms"), (1000, "1 s"), (10_000, "10 s")):
        shapes.append(label(_log_y(ms) + 4, word))
        shapes += rules((_log_y(ms),))
    return shapes


def rules(heights: Iterable[float]) -> list[str]:
    return [
        f"<line x1={LEFT} x2={WIDTH - RIGHT} y1={y:.1f} y2={y:.1f} class=rule />" for y in heights
    ]


_QUANTILES = ((0.5, "q0"), (0.95, "q1"), (0.99, "q2"), (1.0, "q3"))


def quantiles(calls: Sequence[Call], axis: Axis) -> str:
    """Chart per-second latency quantiles of successful operations, with gaps where there were none."""
    buckets: dict[int, list[float]] = {}
    for call in calls:
        if call.done.type == "ok":
            second = call.start_ns // S
            buckets.setdefault(second, []).append((call.done.time - call.start_ns) / 1e6)
    shapes = _decades()
    for q, kind in _QUANTILES:
        pieces: list[list[str]] = []
        before = None
        for second, latencies in sorted(buckets.items()):
            if before is None or second != before + 1:
                pieces.append([])
            before = second
            y = _log_y(quantile(sorted(latencies), q))
            pieces[-1].append(f"{axis.x(second * S + S // 2):.1f},{y:.1f}")
        shapes += [
            f"<polyline points='{' '.join(piece)}' class='line {kind}'><title>{q:g}</title></polyline>"
            for piece in pieces
        ]
    names = {0.5: "median", 1.0: "maximum"}
    names_key = lines_key(
        (f"line {kind}", "", names.get(q, f"p{q * 100:g}")) for q, kind in _QUANTILES
    )
    return names_key + axis.svg(160, shapes)
