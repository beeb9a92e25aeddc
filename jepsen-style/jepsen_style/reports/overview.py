"""The top of a report: which guarantees held, and how many requests failed during each fault."""

from collections.abc import Callable, Iterable, Sequence
from html import escape

from jepsen_style.checkers.performance import Failures
from nomadpy.faults.checkers.result import Result

PROMISES = {
    "register": "Reads and check-and-set writes are linearizable per key",
    "monotonic": "Reads from one node never return an older version",
    "counter": "Each acknowledged increment counts exactly once",
    "append": "Acknowledged elements are never lost, duplicated or reordered",
    "set": "Acknowledged jobs are not lost, and purged ones do not come back",
    "lock": "A lock has one holder at a time, and no former holder can write",
    "blocking": "Blocking queries never miss a change or return an older index",
    "placement": "Exactly the desired tasks run, once each",
    "capacity": "No node is overcommitted, and no port is assigned twice",
    "survive": "Tasks keep their processes, exit codes and logs",
    "deploy": "Every deployment finishes on time with the correct status",
    "leaks": "No resources remain after all jobs are purged",
    "job-writes": "No acknowledged job update is lost",
    "converged": "Every job reaches its desired state after the faults",
    "rows": "Garbage collection removes every row of a purged job",
    "trend": "Agents do not grow under steady load",
    "stalls": "Nothing blocks an event loop for 500 ms",
    "faults": "The requested faults took effect",
    "liveness": "Every server accepts writes after the faults",
    "recovery": "The cluster recovers after the faults",
    "perf": "Requests succeed",
    "logs": "Logs contain no internal errors or secrets",
    "mutation": "The deliberate bug was detected",
}
WORDS = {True: "passed", False: "FAILED", None: "inconclusive"}
CLASSES = {True: "valid", False: "invalid", None: "unknown"}


def sentence(results: Sequence[Result], failures: Sequence[Failures]) -> str:
    """Summarize the run in one or two sentences."""
    broken = [_guarantee(r) for r in results if r.valid is False]
    open_ones = [_guarantee(r) for r in results if r.valid is None]
    parts = [f"{sum(r.valid is True for r in results)} of {len(results)} checks passed."]
    if broken:
        parts.append(f"Violated: {'; '.join(broken)}.")
    if open_ones:
        parts.append(f"Inconclusive: {'; '.join(open_ones)}.")
    parts.append(f"Failed requests: {_by_fault((row.fault, row.failed) for row in failures)}.")
    parts.append(f"Unknown outcome: {_by_fault((row.fault, row.unknown) for row in failures)}.")
    return " ".join(parts)


def _by_fault(counts: Iterable[tuple[str, int]]) -> str:
    phrases = [
        f"{n} {f'during {fault}' if fault else 'without a fault'}" for fault, n in counts if n
    ]
    return ", ".join(phrases) or "none"


def promises(results: Sequence[Result], picture: Callable[[Result], str]) -> str:
    """Return a table of guarantees, with evidence for violations. picture: charts a verdict's operations."""
    rows = ["<h2>Checks</h2><table>"]
    # List violations first, then unknown results.
    for result in sorted(results, key=lambda r: (r.valid is not False, r.valid is not None)):
        rows.append(
            f"<tr><th class=wide>{escape(_guarantee(result))}<td class={CLASSES[result.valid]}>{WORDS[result.valid]}"
            f"<td><span class=soft>{escape(result.checker)}:</span> {escape(result.summary)}"
        )
        if result.offending:
            rows.append(f"<pre>{escape(chr(10).join(result.offending))}</pre>")
        rows.append("</tr>")
        if result.valid is False and (drawn := picture(result)):
            rows.append(f"<tr><td colspan=3>{drawn}</tr>")
    return "".join([*rows, "</table>"])


def failed_requests(failures: Sequence[Failures]) -> str:
    """Return a table of request counts for each kind of fault."""
    rows = [
        "<h2>Failed requests, by fault</h2>",
        "<p>A failed request had no effect, and an unknown one may have taken effect. Expected conflicts, such as a "
        "check-and-set mismatch, are not failures. A fault lasts until the affected servers respond again. A request that "
        "overlaps several faults counts toward each.</p>",
        "<table><tr><th>during<th class=n>requests<th class=n>failed<th class=n>unknown</tr>",
    ]
    rows += [
        f"<tr><th>{escape(row.fault or 'no fault')}<td class=n>{row.requests}<td class=n>{row.failed}<td class=n>{row.unknown}</tr>"
        for row in failures
    ]
    return "".join([*rows, "</table>"])


def _guarantee(result: Result) -> str:
    return PROMISES.get(result.checker, result.checker)
