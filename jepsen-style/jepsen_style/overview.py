"""The first lines of a report: what was promised, what was kept, and how many requests failed during which fault."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from html import escape

from jepsen_style.checker.perf import Failures
from nomadpy.chaos.checker.result import Result

PROMISES = {
    "register": "Reads and check-and-set writes are linearizable, key by key",
    "monotonic": "Reads at one node never go back to an older version",
    "counter": "Acknowledged additions count once",
    "append": "Acknowledged elements are neither lost, nor doubled, nor out of order",
    "set": "Acknowledged jobs are not lost, and purged ones do not come back",
    "lock": "A lock has one holder at a time, and no former holder can write",
    "blocking": "Blocking queries miss no change, and never go back",
    "placement": "Every wanted task runs once, and no other",
    "capacity": "No node promises more than it has, and no port twice",
    "survive": "Tasks outlive their agent, with exit codes and logs",
    "deploy": "Every deployment ends, in time and as it deserves",
    "leaks": "Nothing is left when all jobs are purged",
    "job-writes": "No acknowledged change of a job is lost",
    "converged": "After the faults every job has the tasks that it asks for",
    "rows": "Collection leaves no row of a purged job",
    "trend": "Daemons do not grow under steady work",
    "stalls": "No work holds an event loop for half a second",
    "faults": "The requested faults struck",
    "liveness": "Every server accepts writes after the faults",
    "recovery": "The cluster comes back after the faults",
    "perf": "Requests are answered",
    "logs": "No log shows a broken program or a secret",
    "mutation": "The deliberate fault was found",
}
WORDS = {True: "kept", False: "BROKEN", None: "not known"}
CLASSES = {True: "valid", False: "invalid", None: "unknown"}


def sentence(results: Sequence[Result], failures: Sequence[Failures]) -> str:
    """The whole run in one or two sentences."""
    broken = [_promise(r) for r in results if r.valid is False]
    open_ones = [_promise(r) for r in results if r.valid is None]
    parts = [f"{sum(r.valid is True for r in results)} of {len(results)} promises were kept."]
    if broken:
        parts.append(f"Broken: {'; '.join(broken)}.")
    if open_ones:
        parts.append(f"Not known: {'; '.join(open_ones)}.")
    parts.append(f"Failed requests: {_by_fault((row.fault, row.failed) for row in failures)}.")
    parts.append(f"Unknown outcome: {_by_fault((row.fault, row.unknown) for row in failures)}.")
    return " ".join(parts)


def _by_fault(counts: Iterable[tuple[str, int]]) -> str:
    told = [f"{n} {f'during {fault}' if fault else 'without a fault'}" for fault, n in counts if n]
    return ", ".join(told) or "none"


def promises(results: Sequence[Result], picture: Callable[[Result], str]) -> str:
    """A table of all promises, with what shows that one was broken. picture: of the operations that a verdict names."""
    rows = ["<h2>What was promised, and what was kept</h2><table>"]
    # What is broken comes first, then what is not known.
    for result in sorted(results, key=lambda r: (r.valid is not False, r.valid is not None)):
        rows.append(
            f"<tr><th class=wide>{escape(_promise(result))}<td class={CLASSES[result.valid]}>{WORDS[result.valid]}"
            f"<td><span class=soft>{escape(result.checker)}:</span> {escape(result.summary)}"
        )
        if result.offending:
            rows.append(f"<pre>{escape(chr(10).join(result.offending))}</pre>")
        rows.append("</tr>")
        if result.valid is False and (drawn := picture(result)):
            rows.append(f"<tr><td colspan=3>{drawn}</tr>")
    return "".join([*rows, "</table>"])


def failed_requests(failures: Sequence[Failures]) -> str:
    """A table of the requests that each kind of fault met."""
    rows = [
        "<h2>Failed requests, by fault</h2>",
        "<p>Failed: surely not done, as without a connection. Unknown: it may have happened. Conflicts that a request "
        "provides for, such as a check-and-set at another version, are not failures. A fault lasts until the servers that it "
        "silenced answer again. A request that met several faults counts for each.</p>",
        "<table><tr><th>during<th class=n>requests<th class=n>failed<th class=n>unknown</tr>",
    ]
    rows += [
        f"<tr><th>{escape(row.fault or 'no fault')}<td class=n>{row.requests}<td class=n>{row.failed}<td class=n>{row.unknown}</tr>"
        for row in failures
    ]
    return "".join([*rows, "</table>"])


def _promise(result: Result) -> str:
    return PROMISES.get(result.checker, result.checker)
