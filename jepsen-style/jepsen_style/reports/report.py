"""Write a self-contained HTML report for each run, and an index of all runs. The charts are in charts.py."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from html import escape
from pathlib import Path

import msgspec

from jepsen_style.checkers.performance import failures, is_write
from jepsen_style.checkers.recovery import Longest, by_nemesis, outages
from jepsen_style.nemesis.combined import COMBINED
from jepsen_style.reports import charts, overview
from jepsen_style.runner import CLOCK, Run
from nomadpy.faults.checkers.result import VERDICTS, Result, worst
from nomadpy.faults.history import SCALES, History
from nomadpy.faults.reports.charts import Axis, fault_lanes, latency, quantiles
from nomadpy.faults.reports.page import page
from nomadpy.faults.reports.statistics import faults

MAX_LINES = 300


class Verdicts(msgspec.Struct, frozen=True):
    """The contents of results.json."""

    valid: bool | None
    results: list[Result]


def write_report(
    folder: Path, run: Run, history: History, results: Sequence[Result], logs: dict[str, str]
) -> Path:
    """Write report.html into the run's directory."""
    valid = worst(list(results))
    calls = history.calls()
    axis = Axis(history)
    began_ns = _began_ns(run, history)
    title = _title(run)
    failed = failures(history)
    parts = [
        f"<h1>{escape(title)}: <span class={VERDICTS[valid]}>{VERDICTS[valid]}</span></h1>",
        f"<p class=first>{escape(overview.sentence(results, failed))}</p>",
        overview.promises(results, lambda r: charts.offence(history, calls, r)),
        overview.failed_requests(failed),
        _about(run),
        _request_stats(results),
        _outages(by_nemesis(outages(history))),
        "<h2>Faults</h2>",
        fault_lanes(axis) or "<p>No faults were injected.</p>",
        "<h2>Leader</h2>",
        charts.leader_lanes(history, run.nodes, logs, began_ns, axis),
        "<h2>Operations by process</h2>",
        charts.operations(calls, axis, results),
        "<h2>Latency</h2>",
        latency(calls, axis, is_write),
        "<h2>Latency percentiles per second</h2>",
        quantiles(calls, axis),
        "<h2>Responses per second</h2>",
        charts.rate(calls, axis),
        "<h2>Resource usage</h2>",
        charts.load_lanes(history, [*run.nodes, *run.agents], axis),
        _faults(history),
        _logs(began_ns, history, logs),
    ]
    file = folder / "report.html"
    file.write_text(page(title, "\n".join(parts)), encoding="utf-8")
    return file


def headline(run: Run, valid: bool | None) -> str:
    """Describe the run's faults, any deliberate bug, and the verdict."""
    return f"{_title(run)}: {VERDICTS[valid]}"


def _title(run: Run) -> str:
    requested = [name for name in run.options.requested or [] if name != COMBINED]
    words = ", ".join(requested or run.options.nemeses) or "no faults"
    if len(words) > 70:
        words = f"{len(run.options.nemeses)} fault types"
    return f"{run.options.workload}, {'combined: ' if run.options.combined else ''}{words}{_broken(run)}"


def _broken(run: Run) -> str:
    """Describe the deliberate bug that the checkers must detect."""
    if run.options.mutation:
        return f", mutation: {run.options.mutation}"
    return ", stale reads" if run.options.reads == "stale" else ""


def _began_ns(run: Run, history: History) -> int:
    """Return the run's wall-clock start time."""
    samples = [op.value for op in history.events(SCALES) if op.f == CLOCK]
    return int(samples[0]) if samples else run.began_ns


def write_index(store: Path) -> Path:
    """Write an index.html of all runs under a directory."""
    rows = []
    for file in sorted(store.glob("*/*/results.json"), key=lambda f: f.parent.name, reverse=True):
        directory = file.parent
        if directory.is_symlink() or not (directory / "run.json").exists():
            continue
        run = msgspec.json.decode((directory / "run.json").read_bytes(), type=Run)
        verdicts = msgspec.json.decode(file.read_bytes(), type=Verdicts)
        word = VERDICTS[verdicts.valid]
        facts = next((r.facts for r in verdicts.results if r.checker == "perf"), {})
        against = ", ".join(r.checker for r in verdicts.results if r.valid is False)
        if verdicts.valid is None:
            against = "; ".join(r.summary for r in verdicts.results if r.valid is None)
        link = f"{directory.parent.name}/{directory.name}/report.html"
        subtitle = _title(run).partition(", ")[2]
        rows.append(
            f"<tr><td><a href='{escape(link)}'>{_when(directory.name)}</a><td>{escape(run.options.workload)}"
            f"<td title='{escape(', '.join(run.options.nemeses))}'>{escape(subtitle)}<td class=n>{run.options.seed}<td class=n>{run.options.time_limit_s:g} s"
            f"<td><span class={word}>{word}</span> {escape(against)}"
            f"<td class=n>{facts.get('ok_per_s', '')}<td class=n>{facts.get('longest_write_outage_s', '')} s</tr>"
        )
    head = (
        "<tr><th>run<th>workload<th>faults<th class=n>seed<th class=n>time<th>verdict"
        "<th class=n>ok/s<th class=n>write outage</tr>"
    )
    body = f"<h1>Runs</h1><table>{head}{''.join(rows)}</table>"
    index = store / "index.html"
    index.write_text(page("Runs", body), encoding="utf-8")
    return index


def _when(name: str) -> str:
    """Format a run directory's name for display."""
    match = re.fullmatch(r"(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)-\d+", name)
    return (
        f"{match[1]}-{match[2]}-{match[3]}&nbsp;{match[4]}:{match[5]}:{match[6]}"
        if match
        else escape(name)
    )


# -- words ------------------------------------------------------------------------------------------------------


def _about(run: Run) -> str:
    o = run.options
    started_at = datetime.fromtimestamp(run.began_ns / 1e9, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
    rows = {
        "command": f"<code>{escape(o.command)}</code>",
        "seed": str(o.seed),
        "started": started_at,
        "cluster": f"{len(run.nodes)} servers, {len(run.agents)} client nodes, {o.concurrency} workers",
        "faults": escape(", ".join(o.nemeses) or "none") + (", overlapping" if o.combined else ""),
        "time": f"{o.time_limit_s:g} s under faults, {o.liveness_s:g} s after healing; {o.reads} reads",
        "version": escape(run.version),
    }
    if o.mutation:
        rows["mutation"] = f"<b>{escape(o.mutation)}</b>: the nodes ran with a deliberate bug"
    cells = "".join(f"<tr><th>{k}<td>{v}</tr>" for k, v in rows.items())
    return f"<h2>Run details</h2><table>{cells}</table>"


def _request_stats(results: Sequence[Result]) -> str:
    """Summarize request counts and latencies."""
    stats = next((r.facts for r in results if r.checker == "perf"), {})
    rows = {f: v for f, v in stats.items() if isinstance(v, dict)}
    if not rows:
        return ""
    columns = list(next(iter(rows.values())))
    names = {"fail": "failed", "info": "unknown"}
    head = "".join(f"<th class=n>{escape(_quantile_name(names.get(c, c)))}" for c in columns)
    parts = [f"<h2>Operations under faults</h2><table><tr><th>{head}</tr>"]
    for f, values in rows.items():
        cells = "".join(f"<td class=n>{values.get(c, '')}" for c in columns)
        parts.append(f"<tr><th>{escape(f)}{cells}</tr>")
    return "".join([*parts, "</table>"])


def _quantile_name(column: str) -> str:
    if column == "p100_ms":
        return "slowest (ms)"
    match = re.fullmatch(r"p([\d.]+)_ms", column)
    return f"{float(match[1]) / 100:g} (ms)" if match else column


def _outages(rows: Sequence[Longest]) -> str:
    if not rows:
        return ""
    parts = [
        "<h2>Longest write outage, by fault</h2>",
        "<p>Measured from the start of a fault until the next one, and again from when all servers respond. Faults "
        "that overlapped others or started during an outage are excluded.</p>",
        "<table><tr><th>fault<th class=n>count<th class=n>write outage<th class=n>after restart<th>target</tr>",
    ]
    for row in rows:
        after = "-" if row.after_up_s is None else f"{row.after_up_s:.2f} s"
        word = "invalid" if "NOT" in row.promised else "soft"
        parts.append(
            f"<tr><th>{escape(row.nemesis)}<td class=n>{row.count}<td class=n>{row.silence_s:.2f} s<td class=n>{after}"
            f"<td class={word}>{escape(row.promised)}</tr>"
        )
    parts.append("</table>")
    return "".join(parts)


def _faults(history: History) -> str:
    rows = "".join(
        f"<tr><td>{start / 1e9:.2f} s<td>{end / 1e9:.2f} s<td>{escape(description)}</tr>"
        for start, end, description in faults(history)
    )
    return f"<h2>Fault log</h2><table><tr><th>start<th>end<th>fault</tr>{rows}</table>"


def _logs(began_ns: int, history: History, logs: dict[str, str]) -> str:
    end_ns = began_ns + (history.ops[-1].time if history.ops else 0) + 1_000_000_000
    first, last = _stamp(began_ns), _stamp(end_ns)
    parts = ["<h2>Node logs during the run</h2>"]
    for node, text in sorted(logs.items()):
        lines = _between(text, first, last)
        cut = len(lines) - MAX_LINES
        if cut > 0:
            # Prefer warnings and errors. The full log is next to the report.
            problems = [line for line in lines if "[INFO]" not in line and "[DEBUG]" not in line]
            lines = problems[:MAX_LINES] or lines[-MAX_LINES:]
        note = f" ({cut} more lines in {escape(node)}.log)" if cut > 0 else ""
        body = escape("\n".join(lines))
        parts.append(f"<details><summary>{escape(node)}{note}</summary><pre>{body}</pre></details>")
    return "".join(parts)


def _between(text: str, first: str, last: str) -> list[str]:
    """Return the log lines in a time range. Lines without a timestamp inherit the previous one."""
    selected = []
    in_range = False
    for line in text.splitlines():
        if line[:4].isdigit():
            in_range = first <= line[: len(first)] <= last
        if in_range:
            selected.append(line)
    return selected


def _stamp(ns: int) -> str:
    return datetime.fromtimestamp(ns / 1e9, UTC).strftime("%Y-%m-%dT%H:%M:%S")
