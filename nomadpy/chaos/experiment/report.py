"""The HTML report of a run, with results for each fault and charts."""

from collections.abc import Iterable, Sequence
from html import escape

from nomadpy.chaos.experiment.coverage import link_lines
from nomadpy.chaos.experiment.findings import FaultResult, assess
from nomadpy.chaos.experiment.objectives import duration_text
from nomadpy.chaos.experiment.outcome import Outcome
from nomadpy.chaos.experiment.summary import UNWELL, judged
from nomadpy.chaos.experiment.verdict import Row
from nomadpy.faults.checkers.result import VERDICTS, Result
from nomadpy.faults.history import by_key
from nomadpy.faults.reports.charts import ROW, Axis, error_rate, fault_lanes, key, label, latency
from nomadpy.faults.reports.page import page
from nomadpy.runtime.printable import each_line

COLUMNS = (
    "fault",
    "from",
    "to",
    "probe",
    "requests",
    "failed",
    "p50",
    "p95",
    "p99",
    "slowest",
    "recovered",
)
RESULT_COLUMNS = ("Fault", "Result", "Failed", "p99", "Recovery")
_STYLES = {"passed": "valid", "failed": "invalid", "error": "invalid", "warning": "unknown"}


def result_cells(result: FaultResult) -> list[str]:
    """Return a fault's cells in the order of RESULT_COLUMNS."""
    if result.result == "skipped":
        return [result.fault, result.result, "-", "-", "-"]
    return [
        result.fault,
        result.result,
        f"{result.failed} of {result.requests}",
        duration_text(result.p99_ms / 1000) if result.requests else "-",
        "not seen" if result.recovery_s is None else f"{result.recovery_s:.1f}s",
    ]


def cells(row: Row) -> list[str]:
    """Return a row's cells in the order of COLUMNS."""
    recovery = "not observed" if row.well_after_s is None else f"after {row.well_after_s:g} s"
    if row.well_after_s == 0:
        recovery = "not tested" if row.trouble else "unaffected"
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
        recovery if row.fault and row.requests else "",
    ]


def reasons(row: Row) -> str:
    """Why requests failed, the most frequent reason first."""
    return ", ".join(f"{count} {reason}" for reason, count in row.reasons.items())


def html(outcome: Outcome, rows: Sequence[Row], verdict: str) -> str:
    """Render the report. verdict: a one-sentence summary."""
    axis, results = Axis(outcome.history()), assess(outcome)
    word = {0: "passed", UNWELL: "failed"}.get(judged(outcome)[0], "inconclusive")
    title = outcome.criteria.title
    parts = [
        f"<h1>{escape(title)}: <span class={_STYLES.get(word, 'unknown')}>{word}</span></h1>",
        f"<p class=first>{escape(verdict)}</p>",
        *(f"<p>Required: <code>{escape(o.text)}</code></p>" for o in outcome.criteria.objectives),
        _results(results) if results else "",
        _checks(outcome.checks),
        _links(link_lines(outcome)),
        "<h2>Faults</h2>",
        fault_lanes(axis) or "<p>No faults were injected.</p>",
    ]
    for probe, calls in by_key(outcome.calls):
        parts += [
            f"<h2>Latency and errors: {escape(probe)}</h2>",
            latency(calls, axis),
            error_rate(calls, axis),
        ]
    parts += [
        _task_events(outcome, axis),
        "<h2>Requests, by fault and probe</h2>",
        "<p>Percentiles cover successful requests, and recovery counts from the fault's start.</p>",
        _table((*COLUMNS, "failure reasons"), ([*cells(row), reasons(row)] for row in rows)),
    ]
    return page(title, "\n".join(parts))


def _table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head = "".join(f"<th>{escape(name)}" for name in columns)
    body = "".join("<tr>" + "".join(f"<td>{escape(cell)}" for cell in row) for row in rows)
    return f"<table><tr>{head}{body}</table>"


def _results(results: Sequence[FaultResult]) -> str:
    numbers = "".join(f"<th class=n>{name}" for name in RESULT_COLUMNS[2:])
    parts = [f"<h2>Results</h2><table><tr><th>Fault<th>Result{numbers}<th>Effect<th>Findings"]
    for result in results:
        fault, word, *figures = map(escape, result_cells(result))
        parts += [
            f"<tr><th>{fault}<th class={_STYLES.get(word, 'soft')}>{word}",
            *(f"<td class=n>{figure}" for figure in figures),
            f"<td style='white-space:nowrap'>{escape(result.effect)}",
            f"<td>{'<br>'.join(map(escape, result.findings))}",
        ]
        if logs := escape(each_line(result.logs)):
            parts.append(
                f"<details><summary>Last log lines</summary><pre style='white-space:pre-wrap'>{logs}</pre></details>"
            )
    return "".join(parts) + "</table>"


def _task_events(outcome: Outcome, axis: Axis) -> str:
    changes = outcome.task_changes
    services = sorted({c.service for c in changes} | {o.service for o in outcome.outages})
    if not services:
        return ""
    top = {service: 4 + row * ROW for row, service in enumerate(services)}
    shapes = [label(y + 11, service) for service, y in top.items()]
    shapes += [
        axis.bar(o.begin_ns, o.end_ns or axis.end_ns, top[o.service], 14, "fail", o.reason)
        for o in outcome.outages
    ]
    shapes += [
        f"<circle cx={axis.x(c.time_ns):.1f} cy={top[c.service] + 7} r=3 class=node0>"
        f"<title>{escape(f'{c.type}: {c.message}')}</title></circle>"
        for c in changes
    ]
    listing = _table(
        ("seen at", "service", "allocation", "event", "description"),
        (
            [f"{c.time_ns / 1e9:.0f} s", c.service, c.alloc_id[:8], c.type, c.message]
            for c in changes
        ),
    )
    return (
        f"<h2>Task events</h2>{key((('node0', 'event'), ('fail', 'not healthy')))}"
        f"{axis.svg(6 + ROW * len(services), shapes)}"
        f"<details><summary>All events</summary>{listing}</details>"
    )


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


def _links(lines: Sequence[str]) -> str:
    heading = "<h2>Links</h2>" if lines else ""
    return heading + "".join(f"<p>{escape(line)}</p>" for line in lines)
