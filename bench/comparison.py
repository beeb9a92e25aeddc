"""Measurements of two products, and the table that compares their medians."""

import enum
import statistics
from collections.abc import Iterable
from dataclasses import dataclass


class Direction(enum.Enum):
    """Which direction is an improvement. NEITHER marks values that only help to interpret others."""

    HIGHER = enum.auto()
    LOWER = enum.auto()
    NEITHER = enum.auto()


@dataclass(frozen=True)
class Measurement:
    work: str
    unit: str
    value: float
    better: Direction = Direction.LOWER


def table(other_name: str, other: Iterable[Measurement], ours: Iterable[Measurement]) -> str:
    """Return a Markdown table of medians and ranges. A ratio above 1 means that our value is better."""
    lines = [f"| work | measurement | {other_name} | nomadpy | better by |", "|---" * 5 + "|"]
    theirs = _by_row(other)
    for row, values in _by_row(ours).items():
        work, unit, better = row
        ratio = _ratio(statistics.median(values), statistics.median(theirs[row]), better)
        lines.append(f"| {work} | {unit} | {_cell(theirs[row])} | {_cell(values)} | {ratio} |")
    return "\n".join(lines)


def _by_row(measurements: Iterable[Measurement]) -> dict[tuple[str, str, Direction], list[float]]:
    rows: dict[tuple[str, str, Direction], list[float]] = {}
    for measurement in measurements:
        rows.setdefault((measurement.work, measurement.unit, measurement.better), []).append(
            measurement.value
        )
    return rows


def _ratio(ours: float, theirs: float, better: Direction) -> str:
    if better is Direction.NEITHER or min(ours, theirs) <= 0:
        return "-"
    return f"{ours / theirs if better is Direction.HIGHER else theirs / ours:.2f}"


def _cell(values: list[float]) -> str:
    median = _number(statistics.median(values))
    if len(values) == 1:
        return median
    return f"{median} ({_number(min(values))} to {_number(max(values))})"


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
