"""Compute latency, throughput and write outages, and check liveness after the faults."""

import itertools
from collections.abc import Sequence

import msgspec

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import NEMESIS, OBSERVER, OUTCOMES, Call, History, Op
from nomadpy.faults.reports.statistics import faults, quantile

QUANTILES = (0.5, 0.95, 0.99, 1.0)
AWAY = ("", "?")
"""The values recorded for a server that has no leader or does not respond."""
NOTICED_NS = 500_000_000


def faults_until_answers(history: History) -> list[tuple[int, int, str]]:
    """Return the fault intervals, extended until the affected servers respond and have a leader.

    A killed server restarts when its fault ends, and takes seconds to respond.
    """
    seen: dict[str, list[Op]] = {}
    for op in history.events(OBSERVER):
        if op.f == "leader":
            seen.setdefault(op.node, []).append(op)
    last = history.ops[-1].time if history.ops else 0
    intervals = []
    for begin, end, description in faults(history):
        recovered_ns = end
        for observed in seen.values():
            # Servers are polled, so the last missed response may be recorded after the fault ends.
            before = [op for op in observed if op.time <= end + NOTICED_NS]
            if before and before[-1].value in AWAY and before[-1].time >= begin:
                recovered_ns = max(
                    recovered_ns,
                    next((o.time for o in observed[len(before) :] if o.value not in AWAY), last),
                )
        intervals.append((begin, recovered_ns, description))
    return intervals


READS = frozenset({"read", "wait", "look", "settle", "end", "measure", "drain", "sample", "rows"})


def is_write(call: Call) -> bool:
    """Whether an operation changes something."""
    return call.invoke.f not in READS


def longest_outage(calls: Sequence[Call]) -> tuple[int, int]:
    """Return the start and end of the longest gap between successful writes, within the span of all calls."""
    if not calls:
        return 0, 0
    end_times = sorted(c.done.time for c in calls if is_write(c) and c.done.type == "ok")
    borders = [min(c.start_ns for c in calls), *end_times, max(c.done.time for c in calls)]
    return max(itertools.pairwise(borders), key=lambda gap: gap[1] - gap[0])


def check_perf(history: History) -> Result:
    """Compute statistics. The result is valid unless nothing succeeded."""
    calls = history.calls()
    safety_calls = [c for c in calls if c.invoke.phase == "safety"]
    facts: dict[str, object] = {}
    for f in sorted({c.invoke.f for c in safety_calls}):
        matching = [c for c in safety_calls if c.invoke.f == f]
        latencies = sorted(
            (c.done.time - c.start_ns) / 1e6 for c in matching if c.done.type == "ok"
        )
        stats: dict[str, float] = {o: sum(c.outcome == o for c in matching) for o in OUTCOMES}
        stats |= {f"p{q * 100:g}_ms": round(quantile(latencies, q), 1) for q in QUANTILES}
        facts[f] = stats
    start, end = longest_outage(safety_calls)
    seconds = max((c.done.time for c in safety_calls), default=0) / 1e9
    succeeded = sum(c.done.type == "ok" for c in safety_calls)
    facts["ok_per_s"] = round(succeeded / seconds, 1) if seconds else 0.0
    facts["longest_write_outage_s"] = round((end - start) / 1e9, 2)
    return Result(
        checker="perf",
        valid=True if succeeded else None,
        summary=f"{facts['ok_per_s']} ok/s; longest write outage {facts['longest_write_outage_s']} s",
        moments=[start, end] if succeeded else [],
        facts=facts,
    )


class Failures(msgspec.Struct, frozen=True, kw_only=True):
    """Request counts during one kind of fault. `fault` is "" for periods without one."""

    fault: str
    requests: int = 0
    failed: int = 0
    unknown: int = 0


def failures(history: History) -> list[Failures]:
    """Count requests by kind of fault, in order of first occurrence, with the baseline last.

    A fault lasts until the affected servers respond again. A request that overlaps several faults counts for each.
    """
    fault_spans = faults_until_answers(history)
    counts: dict[str, list[int]] = {
        description.split(" ")[0]: [0, 0, 0] for _, _, description in fault_spans
    }
    baseline = [0, 0, 0]
    active: list[tuple[int, int, str]] = []
    following = 0
    for call in sorted(history.calls(), key=lambda c: c.start_ns):
        while following < len(fault_spans) and fault_spans[following][0] <= call.done.time:
            active.append(fault_spans[following])
            following += 1
        active = [fault for fault in active if fault[1] >= call.start_ns]
        fault_kinds = {
            description.split(" ")[0] for begin, _, description in active if begin <= call.done.time
        }
        for count in [counts[name] for name in fault_kinds] or [baseline]:
            count[0] += 1
            count[1] += call.outcome == "fail"
            count[2] += call.outcome == "info"
    rows = [*counts.items(), ("", baseline)]
    return [Failures(fault=name, requests=c[0], failed=c[1], unknown=c[2]) for name, c in rows]


def _reached(call: Call) -> bool:
    """Whether a write succeeded or conflicted. Both require a leader with a quorum."""
    return call.done.type == "ok" or call.done.version is not None


def check_liveness(history: History, nodes: Sequence[str]) -> Result:
    """Check that every node responds to a write after all faults are undone."""
    calls = [c for c in history.calls() if c.invoke.phase == "liveness" and is_write(c)]
    if not calls:
        return Result(
            checker="liveness", valid=None, summary="the run ended before the liveness phase"
        )
    silent = [
        node for node in nodes if not any(_reached(c) for c in calls if c.invoke.node == node)
    ]
    queried_nodes = {c.invoke.node for c in calls}
    if not silent:
        first = min(c.done.time for c in calls if _reached(c))
        healed = [op.time for op in history.events(NEMESIS) if op.f == "heal"]
        started_at = healed[0] if healed else min(c.start_ns for c in calls)
        return Result(
            checker="liveness",
            valid=True,
            summary=f"every node accepts writes again, starting {(first - started_at) / 1e9:.2f} s after healing",
        )
    if not queried_nodes.issuperset(silent):
        return Result(
            checker="liveness",
            valid=None,
            summary=f"too few workers: no requests were sent to {', '.join(sorted(set(silent) - queried_nodes))}",
        )
    last = [max((c for c in calls if c.invoke.node == n), key=lambda c: c.start_ns) for n in silent]
    return Result(
        checker="liveness",
        valid=False,
        summary=f"no write succeeded through {', '.join(silent)} after healing",
        offending=[c.describe() for c in last],
        moments=[c.start_ns for c in last],
    )
