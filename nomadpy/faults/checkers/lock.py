"""Check that a lock has one holder while its lease is certain, and that the ModifyIndex fences earlier holders.

Measured on the checker's monotonic clock:
- From an acquisition until `ttl` after the last confirmed request was sent, or until a release is sent, no one else gets the
  lock, and the holder's renewals and writes succeed.
- Unless it was released, it cannot be acquired again until `delay` has passed as well.
- Versions increase over time. Everything that succeeds under a lock lies between its token and the next one. This rule needs no
  clock.
- Once every lease must have expired, an acquisition succeeds. A new leader restarts all leases, so leader changes and faults
  extend them.
"""

import bisect
import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.faults.checkers import timeline
from nomadpy.faults.checkers.result import Fault, Result, refuted
from nomadpy.faults.history import FOREVER, NEMESIS, OBSERVER, Call, History, by_key
from nomadpy.runtime.units import SECOND

S = SECOND
SLACK_S = 3.0
"""Slack for the leader's work after a deadline, and for late responses."""
TOLERANCE_NS = 50_000_000
STRAY_S = 15.0
"""An indeterminate request takes effect within this time or never, because servers abandon proposals after ten seconds."""

FUNCTIONS = ("acquire", "renew", "write", "release")
CHANGES = ("acquire", "write", "release")
"""The operations that change the variable's version. A renewal does not."""


class Lease(msgspec.Struct):
    """An acquisition and its holder's later operations. `token` is 0 if the outcome is unknown."""

    acquired: Call
    id: str
    token: int
    renewals: list[Call]
    writes: list[Call]
    releases: list[Call]

    def sure_until_ns(self, ttl_ns: int) -> int:
        """The end of guaranteed exclusivity: the lease's expiry or the start of its release."""
        confirmed = [self.acquired, *(c for c in self.renewals if c.done.type == "ok")]
        end = max(c.start_ns for c in confirmed) + ttl_ns
        return min([end, *(c.start_ns for c in self.releases if c.done.type != "fail")])

    def perhaps_until_ns(self, ttl_ns: int, delay_ns: int) -> int:
        """The latest time at which it can block others, unless extended."""
        done = [c.done.time for c in self.releases if c.done.type == "ok"]
        if done:
            return min(done)
        last = max(
            _latest_end_ns(c) for c in (self.acquired, *self.renewals) if c.done.type != "fail"
        )
        return last + ttl_ns + delay_ns + int(SLACK_S * S)


def check_lock(history: History, *, ttl_s: float, delay_s: float) -> Result:
    """`acquire` (version: its token, value: {"lock": id}), `renew`, `write`, `release` (value: {"lock": id}), `take` at the end, per key."""
    ttl, delay = int(ttl_s * S), int(delay_s * S)
    disturbances = _disruptions(history)
    leases = writes = 0
    for key, calls in by_key(history.calls(*FUNCTIONS, "take")):
        key_leases = _leases(calls)
        fault = (
            _two_holders(key_leases, _acquisitions(calls), ttl, delay)
            or _fence(key_leases)
            or _order(calls)
            or _lost(key_leases, ttl)
            or _outlived(key_leases)
            or _stuck(calls, key_leases, ttl, delay, disturbances)
        )
        if fault is not None:
            return refuted("lock", key, fault)
        leases += sum(lease.token > 0 for lease in key_leases)
        writes += sum(c.done.type == "ok" for lease in key_leases for c in lease.writes)
    facts = {"leases": leases, "writes": writes}
    if not leases:
        return Result(checker="lock", valid=None, summary="nobody got a lock", facts=facts)
    return Result(
        checker="lock",
        valid=True,
        summary=f"{leases} leases, none overlapping; {writes} writes under them, none with a stale token",
        facts=facts,
    )


def _latest_end_ns(call: Call) -> int:
    return call.done.time + int(STRAY_S * S) if call.end_ns == FOREVER else call.end_ns


def _leases(calls: list[Call]) -> list[Lease]:
    """Return successful and indeterminate acquisitions by completion time. Indeterminate ones have no ID."""
    leases: dict[str, Lease] = {}
    for number, call in enumerate(c for c in calls if c.invoke.f == "acquire"):
        if call.done.type == "fail":
            continue
        known = call.done.type == "ok"
        identity = call.done.value["lock"] if known else f"unknown-{number}"
        token = (call.done.version or 0) if known else 0
        leases[identity] = Lease(call, identity, token, [], [], [])
    for call in calls:
        if call.invoke.f in ("acquire", "take") or not isinstance(call.invoke.value, dict):
            continue
        lease = leases.get(call.invoke.value.get("lock", ""))
        if lease is not None:
            {"renew": lease.renewals, "write": lease.writes, "release": lease.releases}[
                call.invoke.f
            ].append(call)
    return sorted(leases.values(), key=lambda lease: lease.acquired.end_ns)


def _acquisitions(calls: Iterable[Call]) -> list[Call]:
    return [c for c in calls if c.invoke.f == "take" and c.done.type == "ok"]


def _two_holders(
    leases: list[Lease], acquisitions: list[Call], ttl: int, delay: int
) -> Fault | None:
    """Check, from the newest token backward, that no one acquires the lock during a guaranteed lease."""
    known = [(lease.token, lease.acquired, lease) for lease in leases if lease.token]
    others = [(c.done.version or 0, c, None) for c in acquisitions]
    # The earliest grant among the newer tokens.
    following: Call | None = None
    for _, acquired, lease in sorted([*known, *others], key=lambda k: k[0], reverse=True):
        # One that ended before this began contradicts the order of tokens, which is checked later.
        if lease is not None and following is not None and acquired.start_ns <= following.end_ns:
            guaranteed_until = lease.sure_until_ns(ttl)
            if all(c.done.type == "fail" for c in lease.releases):
                guaranteed_until += delay
            if following.end_ns < guaranteed_until - TOLERANCE_NS:
                confirmed = [acquired, *(c for c in lease.renewals if c.done.type == "ok")]
                last = max(confirmed, key=lambda c: c.start_ns)
                offending = [acquired] + ([last] if last is not acquired else [])
                return "granted to a second holder during a lease", [*offending, following]
        if following is None or acquired.end_ns < following.end_ns:
            following = acquired
    return None


def _fence(leases: list[Lease]) -> Fault | None:
    known = sorted((lease for lease in leases if lease.token), key=lambda lease: lease.token)
    for lease, later in itertools.zip_longest(known, known[1:]):
        used = [c for c in (*lease.renewals, *lease.writes, *lease.releases) if c.done.type == "ok"]
        if later is not None:
            if lease.token == later.token:
                return "two acquisitions have the same token", [lease.acquired, later.acquired]
            if later.acquired.end_ns < lease.acquired.start_ns:
                return "a later acquisition has a smaller token", [later.acquired, lease.acquired]
            for call in used:
                if (call.done.version or 0) > later.token:
                    return (
                        f"a {call.invoke.f} under token {lease.token} succeeded after token {later.token} was issued",
                        [lease.acquired, later.acquired, call],
                    )
                if call.start_ns > later.acquired.end_ns:
                    return f"a {call.invoke.f} succeeded after another client acquired the lock", [
                        lease.acquired,
                        later.acquired,
                        call,
                    ]
        for call in used:
            oldest = lease.token + (call.invoke.f != "renew")
            if call.done.version is not None and call.done.version < oldest:
                return f"a {call.invoke.f} is older than the lease it was made under", [
                    lease.acquired,
                    call,
                ]
    return None


def _order(calls: list[Call]) -> Fault | None:
    """Check that every change has a unique version, increasing over time."""
    changes = [
        c
        for c in calls
        if c.done.type == "ok" and c.done.version and c.invoke.f in (*CHANGES, "take")
    ]
    versions: dict[int, Call] = {}
    for call in changes:
        other = versions.setdefault(call.done.version or 0, call)
        if other is not call:
            return f"two requests produced version {call.done.version}", [other, call]
    contradiction = timeline.contradiction(timeline.change(c.done.version or 0, c) for c in changes)
    if contradiction is None:
        return None
    earlier, later = (item.call for item in contradiction)
    reason = (
        f"version {later.done.version} was created after version {earlier.done.version} was known"
    )
    return reason, [earlier, later]


def _lost(leases: list[Lease], ttl: int) -> Fault | None:
    for lease in leases:
        guaranteed_until = lease.sure_until_ns(ttl)
        for call in (*lease.renewals, *lease.writes, *lease.releases):
            if (
                call.done.type == "fail"
                and call.done.error.startswith("409")
                and call.start_ns > lease.acquired.end_ns
                and call.done.time < guaranteed_until - TOLERANCE_NS
            ):
                return "a holder's request was rejected during its lease", [lease.acquired, call]
    return None


def _outlived(leases: list[Lease]) -> Fault | None:
    for lease in leases:
        done = [c for c in lease.releases if c.done.type == "ok"]
        if not done:
            continue
        finished = min(done, key=lambda c: c.end_ns)
        for call in (*lease.renewals, *lease.writes, *lease.releases):
            if call.done.type == "ok" and call.start_ns > finished.end_ns:
                return "a lock ID was accepted after its release", [
                    lease.acquired,
                    finished,
                    call,
                ]
    return None


def _stuck(
    calls: list[Call], leases: list[Lease], ttl: int, delay: int, disturbances: list[int]
) -> Fault | None:
    final_takes = [c for c in calls if c.invoke.f == "take"]
    for call in final_takes:
        if call.done.type != "ok":
            return "nobody could take the lock at the end", [call]
    rejections = [
        c
        for c in calls
        if c.invoke.f == "acquire" and c.done.type == "fail" and c.done.error.startswith("409")
    ]
    # Sort by start time, and track the latest end so far.
    ordered = sorted(leases, key=lambda lease: lease.acquired.start_ns)
    starts = [lease.acquired.start_ns for lease in ordered]
    end_times = list(
        itertools.accumulate(
            (_extended_end(hold, ttl, delay, disturbances) for hold in ordered), max
        )
    )
    first_take = min((c.start_ns for c in final_takes), default=FOREVER)
    for rejection in rejections:
        if rejection.start_ns > first_take:
            continue
        started_count = bisect.bisect_left(starts, rejection.done.time)
        if not started_count or end_times[started_count - 1] <= rejection.start_ns:
            before = [lease.acquired for lease in ordered[:started_count][-1:]]
            return "an acquisition was rejected although every lease had expired", [
                *before,
                rejection,
            ]
    return None


def _extended_end(lease: Lease, ttl: int, delay: int, disturbances: list[int]) -> int:
    """Return the latest end of a lease, given that each earlier disruption may have restarted it."""
    end = lease.perhaps_until_ns(ttl, delay)
    if any(c.done.type == "ok" for c in lease.releases):
        return end
    for position in range(
        bisect.bisect_left(disturbances, lease.acquired.start_ns), len(disturbances)
    ):
        if disturbances[position] > end:
            break
        end = max(end, disturbances[position] + ttl + delay + int(SLACK_S * S))
    return end


def _disruptions(history: History) -> list[int]:
    """Return the sorted times of possible leader changes: fault starts and ends, and reported changes."""
    ops = [*history.events(NEMESIS), *history.events(OBSERVER)]
    return sorted(op.time for op in ops)
