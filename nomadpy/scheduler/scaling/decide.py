"""Decide whether to scale a task group, based on its policy's check results. Pure.

With multiple checks, the highest count wins, as in the Nomad Autoscaler. Scaling out is immediate. Scaling in
happens only if every evaluation during the cooldown wanted a lower count, and it uses the highest of those counts,
so a fluctuating metric does not cause flapping. A server that evaluates a policy for the first time, such as a new
leader, has no history and waits a full cooldown.
"""

from collections.abc import Sequence

import msgspec

from nomadpy.scheduler.scaling.policy import Check, Policy
from nomadpy.scheduler.scaling.strategies import Measurement

_STABILIZING_MESSAGE = "waiting to see if the load stays low"


class Bounds(msgspec.Struct, frozen=True):
    """The group's minimum and maximum count."""

    min: int
    max: int

    def within(self, count: int) -> int:
        """The nearest count that is allowed."""
        return max(self.min, min(count, self.max))


class Scaled(msgspec.Struct, frozen=True):
    """When the group was last scaled, and whether it scaled up."""

    at_ns: int
    up: bool


class Use(msgspec.Struct, frozen=True):
    """Connections to the group's services, as reported by proxies.

    `waiting` counts those that are waiting for an allocation.
    """

    connections: int = 0
    waiting: int = 0


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """A check's result: a measurement, or an error from its source."""

    check: Check
    found: Measurement | None = None
    error: str = ""


class Seen(msgspec.Struct, frozen=True):
    """Earlier evaluations that are still relevant, oldest first, each with its time and desired count.

    since_ns: the time of the first evaluation.
    """

    since_ns: int = 0
    wanted: tuple[tuple[int, int], ...] = ()


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """A scaling decision.

    count: the count that the group should have now, which is its current count if nothing changes. wanted: the
    count that the checks recommend, clamped to the bounds. why: their reason. held: why `count` differs from
    `wanted`. until_ns: when the hold may end, or 0 if unknown. deciding: the name of the winning check.
    """

    count: int
    wanted: int
    why: str
    held: str = ""
    until_ns: int = 0
    deciding: str = ""


class _CheckAdvice(msgspec.Struct, frozen=True):
    """A check's recommendation. `count` is -1 if it has none."""

    count: int
    why: str
    check: str


def wake(
    policy: Policy, *, count: int, bounds: Bounds, use: Use, seen: Seen, now_ns: int
) -> tuple[Verdict, Seen] | None:
    """Return the count for a group that has no allocations but has waiting connections. Otherwise, return None."""
    first = bounds.within(1)
    if count or not use.waiting or not first:
        return None
    noun = "connection is waiting" if use.waiting == 1 else "connections are waiting"
    reason = f"{use.waiting} {noun} for an allocation"
    return Verdict(count=first, wanted=first, why=reason), _remember(seen, policy, now_ns, first)


def decide(
    policy: Policy,
    results: Sequence[Result],
    *,
    count: int,
    bounds: Bounds,
    last: Scaled | None,
    use: Use,
    seen: Seen,
    now_ns: int,
) -> tuple[Verdict, Seen]:
    """Return the decision, and the history to pass to the next call.

    last: the most recent scaling from any source, including a user or another autoscaler.
    """
    allowed = bounds.within(count)
    if allowed != count:
        reason = f"the policy allows {bounds.min} to {bounds.max}"
        return Verdict(count=allowed, wanted=allowed, why=reason), seen
    followed = _highest(results, count)
    desired, reason = bounds.within(followed.count), followed.why
    if desired != followed.count:
        bound = "maximum" if followed.count > desired else "minimum"
        reason += f"; {desired} is the {bound}"
    if count and not desired and (use.connections or use.waiting):
        desired, reason = 1, "connections are open"
    failed = [result for result in results if result.error]
    incomplete = any(r.check.on_error != "ignore" for r in failed) or not _measured(results)
    if incomplete:
        # A check that has no value might have wanted a higher count.
        desired = max(desired, count)
    seen = _remember(seen, policy, now_ns, desired)
    steady = Verdict(count=count, wanted=desired, why=reason, deciding=followed.check)
    if stops := next((r for r in failed if r.check.on_error == "fail"), None):
        return _held(steady, f'check "{stops.check.name}" failed, and its on_error is "fail"'), seen
    if desired == count:
        if not incomplete or not count:
            return steady, seen
        problem = f'check "{failed[0].check.name}" failed' if failed else "a check has no value yet"
        return _held(steady, f"{problem}, so the group is not scaled down"), seen
    free_ns = _free_ns(policy, last)
    if now_ns < free_ns:
        return _held(steady, "cooling down", free_ns), seen
    if desired > count:
        return msgspec.structs.replace(steady, count=desired), seen
    return _scale_in(policy, steady, seen, now_ns), seen


def _scale_in(policy: Policy, steady: Verdict, seen: Seen, now_ns: int) -> Verdict:
    window_ns = _window(policy)
    full_ns = seen.since_ns + window_ns
    # Allow for jitter in evaluation times.
    if now_ns < full_ns - policy.interval_ns // 2:
        return _held(steady, _STABILIZING_MESSAGE, full_ns)
    highest = max(count for _, count in seen.wanted)
    if highest >= steady.count:
        latest_ns = max(at_ns for at_ns, count in seen.wanted if count >= steady.count)
        return _held(steady, _STABILIZING_MESSAGE, latest_ns + window_ns)
    reason = steady.why
    if highest > steady.wanted:
        reason += f"; the desired count peaked at {highest} during the cooldown"
    return msgspec.structs.replace(steady, count=highest, why=reason)


def _held(verdict: Verdict, why: str, until_ns: int = 0) -> Verdict:
    return msgspec.structs.replace(verdict, held=why, until_ns=until_ns)


def _window(policy: Policy) -> int:
    return max(policy.cooldown_ns, 2 * policy.interval_ns)


def _free_ns(policy: Policy, last: Scaled | None) -> int:
    if last is None:
        return 0
    return last.at_ns + (policy.cooldown_up_ns if last.up else policy.cooldown_ns)


def _measured(results: Sequence[Result]) -> bool:
    """Whether every check that did not fail has a value."""
    return all(r.found is not None and r.found.points for r in results if not r.error)


def _highest(results: Sequence[Result], count: int) -> _CheckAdvice:
    """Return the recommendation with the highest count."""
    groups: dict[str, list[_CheckAdvice]] = {}
    for number, result in enumerate(results):
        if result.error or result.found is None:
            continue
        advice = result.check.strategy.advise(result.found, count)
        advised = -1 if advice.count is None else advice.count
        name = result.check.group or f"\0{number}"
        groups.setdefault(name, []).append(_CheckAdvice(advised, advice.why, result.check.name))
    best = _CheckAdvice(-1, "no check has reported a value", "")
    for rows in groups.values():
        # Checks in a group are alternatives. If none has a recommendation, the group recommends the current count.
        highest = max(rows, key=lambda row: row.count)
        if highest.count < 0:
            highest = _CheckAdvice(count, highest.why, highest.check)
        if highest.count > best.count:
            best = highest
    return best if best.count >= 0 else _CheckAdvice(count, best.why, "")


def _remember(seen: Seen, policy: Policy, now_ns: int, wanted: int) -> Seen:
    oldest_ns = now_ns - _window(policy)
    # An evaluation is irrelevant once a later one wants at least as many.
    recent = [row for row in seen.wanted if oldest_ns < row[0] <= now_ns and row[1] > wanted]
    recent.append((now_ns, wanted))
    since_ns = now_ns if not seen.wanted or seen.since_ns > now_ns else seen.since_ns
    return Seen(since_ns, tuple(recent))
