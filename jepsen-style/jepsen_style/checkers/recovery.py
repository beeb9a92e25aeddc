"""Measure the write outage after each fault, and check that the cluster recovers after healing."""

import bisect
import itertools
import statistics
from collections import Counter
from collections.abc import Iterable

import msgspec

from jepsen_style.checkers.performance import is_write
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import NEMESIS, OBSERVER, Call, History
from nomadpy.faults.reports.statistics import faults
from nomadpy.runtime.units import SECOND

UNHEALED = "unhealed"
"""The event for a cluster that did not recover. Its error describes what was missing."""

SILENT = "?"
S = SECOND

# Outage targets in seconds, measured from the fault's start and from when all nodes respond again.
PROMISED_S = {
    "kill-leader": 3.0,
    "pause-leader": 5.0,
    "partition-leader": 5.0,
    "partition-deaf-leader": 5.0,
}
PROMISED_UP_S = {"restart-all": 3.0, "kill-all": 3.0}


class Outage(msgspec.Struct, frozen=True, kw_only=True):
    """The effect of one fault on writes.

    begin_ns, end_ns: when the fault was active. silence_ns: the longest gap between acknowledged writes, from its
    start until the next fault or the heal phase. up_ns: when the last unresponsive node responded again, or 0 if all
    stayed up. after_up_ns: the time from then until the next acknowledged write or fault. rest_ns: how much of either
    duration may be the workers' own idle time.
    """

    nemesis: str
    begin_ns: int
    end_ns: int
    silence_ns: int
    up_ns: int = 0
    after_up_ns: int = 0
    rest_ns: int = 0


MIN_PAUSE_NS = S
"""The gap between writes that a busy machine can cause without a fault."""


def outages(history: History) -> list[Outage]:
    """Return an outage for each non-overlapping fault, by start time, or none if there were no writes.

    A gap belongs to the fault that was active at its start, until the next fault. A fault that starts during an outage
    is omitted, because its effect cannot be isolated.
    """
    calls = [c for c in history.calls() if is_write(c) and c.done.type == "ok"]
    acknowledged = sorted(c.done.time for c in calls)
    if not acknowledged:
        return []
    fault_spans = faults(history)
    healed = [op.time for op in history.events(NEMESIS) if op.f == "heal"]
    faults_end_ns = (
        healed[0] if healed else max(history.ops[-1].time, fault_spans[-1][1] if fault_spans else 0)
    )
    baseline_gap = _baseline_pause(
        acknowledged, fault_spans[0][0] if fault_spans else faults_end_ns
    )
    rest = _idle_time_ns(history.calls())
    results = []
    for number, (begin, end, description) in enumerate(fault_spans):
        if any(b < end and begin < e for n, (b, e, _) in enumerate(fault_spans) if n != number):
            continue
        before = bisect.bisect_right(acknowledged, begin)
        if number and begin - (acknowledged[before - 1] if before else 0) > baseline_gap:
            continue
        following = fault_spans[number + 1][0] if number + 1 < len(fault_spans) else None
        until = faults_end_ns if following is None else following
        silence = _longest_gap(acknowledged, begin, until, is_last=following is None)
        up = _all_up(history, begin, max(until, end))
        if following is not None and up >= until:
            # Nodes went down again before all of them had responded.
            up = 0
        after = acknowledged[bisect.bisect_right(acknowledged, up) :][:1]
        # If the next fault starts first, this is a lower bound.
        after_up = min([*after, *([] if following is None else [following])], default=up) - up
        results.append(
            Outage(
                nemesis=description.split(" ")[0],
                begin_ns=begin,
                end_ns=end,
                silence_ns=silence,
                up_ns=up,
                after_up_ns=after_up if up else 0,
                rest_ns=rest,
            )
        )
    return results


def _baseline_pause(acknowledged: list[int], first_fault: int) -> int:
    """Twice the longest time between two writes before the first fault."""
    early = [*acknowledged[: bisect.bisect_left(acknowledged, first_fault)], first_fault]
    return max(MIN_PAUSE_NS, 2 * max((b - a for a, b in itertools.pairwise(early)), default=0))


def _idle_time_ns(calls: Iterable[Call]) -> int:
    """Return a worker's typical total idle time between two writes, or 0 if it never pauses."""
    succeeded: dict[int, int] = {}
    idle_ns: Counter[int] = Counter()
    rests = []
    for call in calls:
        client = call.invoke.process
        if client in succeeded:
            idle_ns[client] += call.start_ns - succeeded[client]
            if is_write(call):
                rests.append(idle_ns.pop(client))
        succeeded[client] = call.done.time
    rest = statistics.median_low(rests) if rests else 0
    return rest if rest > MIN_PAUSE_NS else 0


def _longest_gap(acknowledged: list[int], begin: int, until: int, *, is_last: bool) -> int:
    """The longest time between acknowledgements from `begin` to `until`."""
    first = bisect.bisect_right(acknowledged, begin)
    last = bisect.bisect_right(acknowledged, until)
    moments = [begin, *acknowledged[first:last], until]
    if is_last and first == last:
        # Measure an outage that outlasts all faults in full. Otherwise, clients pause when the faults end.
        moments = [begin, *(acknowledged[last : last + 1] or [until])]
    return max(0, *(b - a for a, b in itertools.pairwise(moments)))


def _all_up(history: History, begin: int, until: int) -> int:
    """Return when the last unresponsive node recovered, or 0 if all stayed up or one never recovered."""
    silent: set[str] = set()
    up = 0
    for op in history.events(OBSERVER):
        if op.f != "leader" or not begin <= op.time <= until + 30 * S:
            continue
        if op.value == SILENT and op.time <= until:
            silent.add(op.node)
        elif op.value != SILENT and op.node in silent:
            silent.discard(op.node)
            up = op.time
    return 0 if silent else up


class Longest(msgspec.Struct, frozen=True, kw_only=True):
    """The worst outage for one kind of fault, in seconds. `after_up_s` is None if all nodes stayed up."""

    nemesis: str
    count: int
    silence_s: float
    after_up_s: float | None
    promised: str = ""


def by_nemesis(found: Iterable[Outage]) -> list[Longest]:
    """Return the worst outage for each kind of fault, sorted by name."""
    groups: dict[str, list[Outage]] = {}
    for outage in found:
        groups.setdefault(outage.nemesis, []).append(outage)
    rows = []
    for nemesis, group in sorted(groups.items()):
        silence = max(o.silence_ns for o in group) / S
        after = max((o.after_up_ns / S for o in group if o.up_ns), default=None)
        rows.append(
            Longest(
                nemesis=nemesis,
                count=len(group),
                silence_s=round(silence, 2),
                after_up_s=None if after is None else round(after, 2),
                promised=_describe_target(
                    nemesis, silence, after, max(o.rest_ns for o in group) / S
                ),
            )
        )
    return rows


def _describe_target(nemesis: str, silence: float, after: float | None, rest: float) -> str:
    """Describe whether the target was met, or return "" if there is none."""
    if nemesis in PROMISED_S:
        limit = PROMISED_S[nemesis]
        return f"at most {limit:g} s: {_compare_to_target(silence, limit, rest)}"
    if nemesis in PROMISED_UP_S and after is not None:
        limit = PROMISED_UP_S[nemesis]
        return f"at most {limit:g} s after restart: {_compare_to_target(after, limit, rest)}"
    return ""


def _compare_to_target(duration: float, limit: float, rest: float) -> str:
    if duration <= limit:
        return "met"
    return (
        "NOT met"
        if duration > limit + rest
        else f"inconclusive, because workers idle for {rest:.0f} s"
    )


def check_recovery(history: History) -> Result:
    """Return invalid if the cluster did not recover after healing. Outage lengths do not affect the verdict."""
    broken = [op for op in history.events(NEMESIS) if op.f == UNHEALED]
    if broken:
        return Result(
            checker="recovery",
            valid=False,
            summary="the cluster did not recover after healing",
            offending=[f"{op.time / 1e9:.2f} s: {op.error}" for op in broken],
            moments=[op.time for op in broken],
        )
    rows = by_nemesis(outages(history))
    details = ", ".join(f"{r.nemesis} {r.silence_s:.2f} s" for r in rows)
    return Result(
        checker="recovery",
        valid=True,
        summary=f"longest write outage by fault: {details or 'no fault ran in isolation'}",
        facts={r.nemesis: msgspec.to_builtins(r) for r in rows},
    )
