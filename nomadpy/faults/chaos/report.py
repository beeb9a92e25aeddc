"""The HTML report of a run, with results for each fault and charts."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from nomadpy.faults.chaos.run import Outcome
from nomadpy.faults.chaos.verdict import Row
from nomadpy.faults.checkers.result import VERDICTS, Result
from nomadpy.faults.reports.charts import Axis, fault_lanes, latency, quantiles
from nomadpy.faults.reports.page import page

COLUMNS = (
    "fault",
    "from",
    "to",
    "probe",
    "requests",
    "failed",
    "0.5",
    "0.95",
    "0.99",
    "slowest",
    "recovered",
)


def cells(row: Row) -> list[str]:
    """Return a row's cells in the order of COLUMNS."""
    recovery = "not observed" if row.well_after_s is None else f"after {row.well_after_s:g} s"
    return [
        row.fault or "no fault",
        f"{row.begin_s:.1f} s" if row.fault else "",
        f"{row.end_s:.1f} s" if row.fault else "",
        row.probe,
        str(row.requests),
        str(row.failed),
        *(
            f"{ms:.0f} ms" if row.slowest_ms else "-"
            for ms in (row.p50_ms, row.p95_ms, row.p99_ms, row.slowest_ms)
        ),
        ("unaffected" if row.well_after_s == 0 else recovery) if row.fault and row.requests else "",
    ]


def reasons(row: Row) -> str:
    """Why requests failed, the most frequent reason first."""
    return ", ".join(f"{count} {reason}" for reason, count in row.reasons.items())


def html(outcome: Outcome, rows: Sequence[Row], verdict: str) -> str:
    """Render the report. verdict: a one-sentence summary."""
    history = outcome.history()
    calls, axis = history.calls(), Axis(history)
    head = "".join(f"<th>{escape(name)}" for name in (*COLUMNS, "failure reasons"))
    body = "".join(
        "<tr>" + "".join(f"<td>{escape(cell)}" for cell in (*cells(row), reasons(row))) + "</tr>"
        for row in rows
    )
    errors_html = "".join(
        f"<p class=invalid>{escape(strike.fault)}: {escape(strike.trouble)}</p>"
        for strike in outcome.strikes
        if strike.trouble
    )
    parts = [
        "<h1>Fault injection results</h1>",
        f"<p class=first>{escape(verdict)}</p>{errors_html}",
        f"<table><tr>{head}</tr>{body}</table>",
        _checks(outcome.checks),
        "<h2>Faults</h2>",
        fault_lanes(axis) or "<p>No faults were injected.</p>",
        "<h2>Latency</h2>",
        latency(calls, axis),
        "<h2>Latency percentiles per second</h2>",
        quantiles(calls, axis),
    ]
    return page("Faults", "\n".join(parts))


def _checks(checks: Sequence[Result]) -> str:
    parts = ["<h2>Consistency</h2>"] if checks else []
    for check in checks:
        word = VERDICTS[check.valid]
        parts.append(
            f"<p><span class={word}>{word}</span> {escape(f'{check.checker}: {check.summary}')}</p>"
        )
        if check.offending:
            parts.append("<pre>" + escape("\n".join(check.offending)) + "</pre>")
    return "".join(parts)
