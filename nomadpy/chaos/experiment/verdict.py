"""Compute each fault's effect on a service: failures, latency and recovery time. Pure."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence

import msgspec

from nomadpy.faults.history import FOREVER, Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.runtime.units import SECOND

STEADY = 10
"""A service has recovered once this many consecutive requests, sent after the fault, have succeeded."""
PAUSE_S = 0.5
"""Faults that follow each other more closely than this are judged together."""
S = SECOND
TRAFFIC = "-traffic"
"""The probe that is the user's test suite or load tool. Each run counts as a request, and one success as a recovery."""


class Strike(msgspec.Struct, frozen=True, kw_only=True):
    """An injected fault, with times in nanoseconds since the run began.

    `trouble` reports that it failed to start or was not undone, and `stuck` that its stop command failed. `confirmed_ns` is
    when it was definitely active, which can take a node a few seconds. `effect` is a count with its unit, or "" if it was
    not measured. `cut_short` is whether its start command was terminated, and `is_concurrent` whether it was scheduled
    to begin without a pause after an earlier fault. `healthy_ns` is when the jobs that it made unhealthy were back.
    `repair_ns` is when the run stopped waiting for a recovery and began a repair, or 0.
    """

    fault: str
    begin_ns: int
    end_ns: int
    confirmed_ns: int = 0
    trouble: str = ""
    stuck: bool = False
    effect: str = ""
    cut_short: bool = False
    is_concurrent: bool = False
    healthy_ns: int = 0
    repair_ns: int = 0

    @property
    def had_no_effect(self) -> bool:
        """Whether the fault is known to have touched nothing."""
        return self.effect.startswith("0 ")

    @property
    def problem(self) -> str:
        """Why the fault proves nothing about the service, or ""."""
        return self.trouble or (f"it tested nothing: {self.effect}" if self.had_no_effect else "")


class Row(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """One probe's results during one fault, or outside all faults if `fault` is "". Times are in seconds since the run began.

    Percentiles cover successful requests, and are 0 if there were none. `well_after_s` is the time from the fault's start to
    recovery: 0 if the service was unaffected, and None if it did not recover before the next fault or the end.
    """

    fault: str
    probe: str
    begin_s: float = 0.0
    end_s: float = 0.0
    trouble: str = ""
    requests: int = 0
    failed: int = 0
    reasons: dict[str, int] = {}
    p50_ms: float = 0.0
    p95_ms: float = 0.0
    p99_ms: float = 0.0
    slowest_ms: float = 0.0
    well_after_s: float | None = 0.0


class Impact(msgspec.Struct, frozen=True, kw_only=True):
    """The requests of one probe that belong to one fault. `stalled` are those that the fault made wait."""

    strike: Strike
    probe: str
    calls: list[Call]
    stalled: list[Call]
    recovered_ns: int | None

    @property
    def failed(self) -> list[Call]:
        """The requests that did not succeed."""
        return [call for call in self.calls if call.done.type != "ok"]


def impacts(
    calls: Sequence[Call], strikes: Sequence[Strike], probe: str, steady: int = STEADY
) -> list[Impact]:
    """Return each fault's impact on a probe.

    A fault's window lasts until it ends or the service recovers, whichever is later. A request belongs to every window
    in which it was sent, or otherwise to a fault that started before its response.
    """
    steady = 1 if probe == TRAFFIC else steady
    probe_calls = sorted((c for c in calls if c.invoke.key == probe), key=lambda c: c.start_ns)
    usual_ns = quantile(sorted(latency_ns(c) for c in probe_calls if c.done.type == "ok"), 0.1)
    spans: list[tuple[int, int]] = []
    results = []
    starts = [call.start_ns for call in probe_calls]
    longest_ns = max(map(latency_ns, probe_calls), default=0)
    for strike in strikes:
        until_ns = next_fault_ns(strike, strikes)
        first, last = (bisect_left(starts, at) for at in (strike.begin_ns - longest_ns, until_ns))
        # Requests sent during an earlier fault belong to that fault, even if they fail later.
        attributable = [
            c
            for c in probe_calls[first:last]
            if c.start_ns >= strike.begin_ns
            or (c.done.time >= strike.begin_ns and not _sent_in(c, spans))
        ]
        # Earlier successes say nothing about a replica that had yet to return.
        settled_ns = min(until_ns, max(joint_end_ns(strike, strikes), strike.healthy_ns))
        settled = msgspec.structs.replace(strike, end_ns=settled_ns)
        recovered_ns = well_ns(attributable, settled, until_ns, steady)
        if until_ns == FOREVER and not _ends_well(probe_calls, strike, steady):
            recovered_ns = None
        stall_ns = 2 * usual_ns + min(S, max(S // 2, (strike.end_ns - strike.begin_ns) // 2))
        # The outage that follows a kill begins only once the fault has ended.
        active = (strike.begin_ns, strike.end_ns + S)
        stalled = [c for c in attributable if _overlaps(c, active) and latency_ns(c) > stall_ns]
        if recovered_ns is not None:
            late = (min(c.done.time, until_ns) for c in stalled if c.done.type == "ok")
            recovered_ns = max([recovered_ns, *late])
        end_ns = max(settled_ns, until_ns if recovered_ns is None else recovered_ns)
        spans.append((strike.begin_ns, end_ns))
        own = [c for c in attributable if _overlaps(c, spans[-1])]
        results.append(
            Impact(
                strike=strike, probe=probe, calls=own, stalled=stalled, recovered_ns=recovered_ns
            )
        )
    return results


def rows(
    calls: Sequence[Call], strikes: Sequence[Strike], probes: Sequence[str], steady: int = STEADY
) -> list[Row]:
    """Return a row per fault and probe, by start time, followed by the baseline rows."""
    fault_rows: list[Row] = []
    baseline_rows: list[Row] = []
    repairs = [
        (at, min((s.begin_ns for s in strikes if s.begin_ns > at), default=FOREVER))
        for at in {strike.repair_ns for strike in strikes if strike.repair_ns}
    ]
    for probe in probes:
        attributed = set[int]()
        for impact in impacts(calls, strikes, probe, steady):
            strike, recovered_ns = impact.strike, impact.recovered_ns
            attributed.update(map(id, impact.calls))
            after = None if recovered_ns is None else round((recovered_ns - strike.begin_ns) / S, 2)
            fault_rows.append(
                msgspec.structs.replace(
                    _row(impact.calls, strike.fault, probe, strike.confirmed_ns),
                    begin_s=round(strike.begin_ns / S, 2),
                    end_s=round(strike.end_ns / S, 2),
                    trouble=strike.problem,
                    well_after_s=after,
                )
            )
        others = [c for c in calls if c.invoke.key == probe and id(c) not in attributed]
        others = [call for call in others if not _sent_in(call, repairs)]
        baseline_rows.append(_row(others, "", probe))
    fault_rows.sort(key=lambda row: row.begin_s)
    return [*fault_rows, *baseline_rows]


def next_fault_ns(strike: Strike, strikes: Sequence[Strike]) -> int:
    """Return when a repair or, after a pause, the next fault began, or FOREVER. Faults without a pause between them recover together."""
    if strike.repair_ns:
        return strike.repair_ns
    end_ns = strike.end_ns
    for other in sorted(strikes, key=lambda other: other.begin_ns):
        if other.begin_ns >= end_ns + PAUSE_S * S and not other.is_concurrent:
            return other.begin_ns
        end_ns = max(end_ns, other.end_ns)
    return FOREVER


def joint_end_ns(strike: Strike, strikes: Sequence[Strike]) -> int:
    """Return when a fault and those that ran with it had all ended."""
    until_ns = next_fault_ns(strike, strikes)
    return max(other.end_ns for other in strikes if other.begin_ns < until_ns)


def well_ns(
    calls: Sequence[Call], strike: Strike, until_ns: int, steady: int = STEADY
) -> int | None:
    """Return when a sustained run of successes began, the fault's start if nothing failed, or else None.

    calls: one probe's calls, by start time. until_ns: the next fault's start. That fault may cut the run short, which
    counts only if the service has not relapsed before.
    """
    recovered_ns: int | None = strike.begin_ns
    successes, has_relapsed = 0, False
    for call in calls:
        if call.done.time < strike.begin_ns:
            continue
        # The next fault may break a request that is in flight.
        if call.start_ns >= until_ns or (successes and call.done.time >= until_ns):
            break
        if call.done.type != "ok":
            has_relapsed |= successes > 0
            successes, recovered_ns = 0, None
            continue
        if recovered_ns is None:
            recovered_ns = max(call.start_ns, strike.begin_ns)
        successes += call.start_ns >= strike.end_ns
        if successes >= steady:
            return recovered_ns
    return None if has_relapsed else recovered_ns


def latency_ns(call: Call) -> int:
    """Return how long a request took."""
    return call.done.time - call.start_ns


def _ends_well(calls: Sequence[Call], strike: Strike, steady: int) -> bool:
    return all(c.done.type == "ok" for c in calls[-steady:] if c.done.time >= strike.begin_ns)


def _sent_in(call: Call, spans: Sequence[tuple[int, int]]) -> bool:
    return any(begin <= call.start_ns < end for begin, end in spans)


def _overlaps(call: Call, span: tuple[int, int]) -> bool:
    return call.start_ns < span[1] and call.done.time >= span[0]


def _row(calls: Sequence[Call], fault: str, probe: str, since_ns: int = 0) -> Row:
    timed = [c for c in calls if c.done.type == "ok" and c.done.time >= since_ns]
    good = sorted((c.done.time - c.start_ns) / 1e6 for c in timed)
    reasons = Counter(c.done.error for c in calls if c.done.type != "ok")
    p50, p95, p99, slowest = (round(quantile(good, q), 1) for q in (0.5, 0.95, 0.99, 1.0))
    return Row(
        fault=fault,
        probe=probe,
        requests=len(calls),
        failed=sum(reasons.values()),
        reasons=dict(reasons.most_common()),
        p50_ms=p50,
        p95_ms=p95,
        p99_ms=p99,
        slowest_ms=slowest,
    )
