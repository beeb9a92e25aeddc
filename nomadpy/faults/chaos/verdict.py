"""Compute each fault's effect on a service: failures, latency and recovery time. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from nomadpy.faults.history import Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.runtime.units import SECOND

STEADY = 10
"""After this many consecutive successes, further failures are not attributed to a fault that has ended."""
S = SECOND


class Strike(msgspec.Struct, frozen=True, kw_only=True):
    """An injected fault, with times in nanoseconds since the run began.

    `trouble` reports that it failed to start or was not undone, and `stuck` that its stop command failed. `confirmed_ns` is
    when it was definitely active, which can take a node a few seconds.
    """

    fault: str
    begin_ns: int
    end_ns: int
    confirmed_ns: int = 0
    trouble: str = ""
    stuck: bool = False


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


def rows(calls: Sequence[Call], strikes: Sequence[Strike], probes: Sequence[str]) -> list[Row]:
    """Return a row per fault and probe, by start time, followed by the baseline rows.

    A fault's window lasts until it ends or the service recovers, whichever is later. A request belongs to every window
    in which it was sent, or otherwise to a fault that started before its response.
    """
    fault_rows: list[Row] = []
    baseline_rows: list[Row] = []
    for probe in probes:
        probe_calls = sorted((c for c in calls if c.invoke.key == probe), key=lambda c: c.start_ns)
        last_ns = max((c.done.time for c in probe_calls), default=0)
        spans: list[tuple[int, int]] = []
        for strike in strikes:
            following = [
                s.begin_ns for s in strikes if s.begin_ns >= max(strike.end_ns, strike.begin_ns + 1)
            ]
            until = min(following, default=last_ns + 1)
            # Requests sent during an earlier fault belong to that fault, even if they fail later.
            attributable = [
                c for c in probe_calls if c.start_ns >= strike.begin_ns or not _sent_in(c, spans)
            ]
            recovered_ns = well_ns(attributable, strike, until)
            span = (
                strike.begin_ns,
                max(strike.end_ns, until if recovered_ns is None else recovered_ns),
            )
            spans.append(span)
            after = None if recovered_ns is None else round((recovered_ns - strike.begin_ns) / S, 2)
            row = _row(
                [c for c in attributable if _overlaps(c, span)],
                strike.fault,
                probe,
                strike.confirmed_ns,
            )
            fault_rows.append(
                msgspec.structs.replace(
                    row,
                    begin_s=round(strike.begin_ns / S, 2),
                    end_s=round(strike.end_ns / S, 2),
                    trouble=strike.trouble,
                    well_after_s=after,
                )
            )
        baseline_rows.append(
            _row([c for c in probe_calls if not any(_overlaps(c, s) for s in spans)], "", probe)
        )
    fault_rows.sort(key=lambda row: row.begin_s)
    return [*fault_rows, *baseline_rows]


def well_ns(calls: Sequence[Call], strike: Strike, until_ns: int) -> int | None:
    """Return the recovery time: the start of the first success after the fault's last failure.

    calls: one probe's calls, by start time. until_ns: the next fault's start. Failures count while the fault is active,
    and afterward until STEADY consecutive successes. Returns the fault's start if there were no failures.
    """
    recovered_ns: int | None = strike.begin_ns
    row = 0
    for call in calls:
        if call.done.time < strike.begin_ns:
            continue
        if call.start_ns >= until_ns or (row >= STEADY and call.start_ns > strike.end_ns):
            break
        if call.done.type != "ok":
            row, recovered_ns = 0, None
        else:
            row += 1
            if recovered_ns is None:
                recovered_ns = max(call.start_ns, strike.begin_ns)
    return recovered_ns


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
