"""Compute each fault's effect on a service: failures, latency and recovery time. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from nomadpy.faults.history import Call
from nomadpy.faults.reports.statistics import quantile
from nomadpy.runtime.units import SECOND

STEADY = 10
"""After this many good answers in a row, a fault that has ended is not blamed for further failures."""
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
    """A row for each fault and probe, in the order of beginnings; the time without faults is last.

    A fault's time is from its beginning until its end, or until the service was well again if that is later. A request
    belongs to every fault in whose time it was sent; else to one that began before the answer.
    """
    found: list[Row] = []
    calm: list[Row] = []
    for probe in probes:
        mine = sorted((c for c in calls if c.invoke.key == probe), key=lambda c: c.start_ns)
        last_ns = max((c.done.time for c in mine), default=0)
        spans: list[tuple[int, int]] = []
        for strike in strikes:
            following = [
                s.begin_ns for s in strikes if s.begin_ns >= max(strike.end_ns, strike.begin_ns + 1)
            ]
            until = min(following, default=last_ns + 1)
            # What was sent in an earlier fault's time is not this one's, though it failed only now.
            own = [c for c in mine if c.start_ns >= strike.begin_ns or not _sent_in(c, spans)]
            well = well_ns(own, strike, until)
            span = strike.begin_ns, max(strike.end_ns, until if well is None else well)
            spans.append(span)
            after = None if well is None else round((well - strike.begin_ns) / S, 2)
            row = _row(
                [c for c in own if _meets(c, span)], strike.fault, probe, strike.confirmed_ns
            )
            found.append(
                msgspec.structs.replace(
                    row,
                    begin_s=round(strike.begin_ns / S, 2),
                    end_s=round(strike.end_ns / S, 2),
                    trouble=strike.trouble,
                    well_after_s=after,
                )
            )
        calm.append(_row([c for c in mine if not any(_meets(c, s) for s in spans)], "", probe))
    found.sort(key=lambda row: row.begin_s)
    return [*found, *calm]


def well_ns(calls: Sequence[Call], strike: Strike, until_ns: int) -> int | None:
    """When the service was well again: the beginning of the first good request after the last failure that is the fault's.

    calls: of one probe, by their beginnings. until_ns: the next fault's beginning. Failures belong to the fault while it is
    at work, and after that until STEADY good answers came in a row. The fault's beginning when there were none.
    """
    well: int | None = strike.begin_ns
    row = 0
    for call in calls:
        if call.done.time < strike.begin_ns:
            continue
        if call.start_ns >= until_ns or (row >= STEADY and call.start_ns > strike.end_ns):
            break
        if call.done.type != "ok":
            row, well = 0, None
        else:
            row += 1
            if well is None:
                well = max(call.start_ns, strike.begin_ns)
    return well


def _sent_in(call: Call, spans: Sequence[tuple[int, int]]) -> bool:
    return any(begin <= call.start_ns < end for begin, end in spans)


def _meets(call: Call, span: tuple[int, int]) -> bool:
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
