"""Scaling decisions: single cases, and random policies under random load."""

import itertools
import math
import random
from typing import Any

import pytest

from nomadpy.scheduler.scaling.decide import (
    Bounds,
    Result,
    Scaled,
    Seen,
    Use,
    Verdict,
    decide,
    wake,
)
from nomadpy.scheduler.scaling.policy import Check, Policy
from nomadpy.scheduler.scaling.strategies import (
    Measurement,
    PassThrough,
    Strategy,
    TargetValue,
    Threshold,
)

SECOND = 1_000_000_000


def policy(*checks: Check, interval: float = 10, cooldown: float = 60, up: float = 20) -> Policy:
    return Policy(
        checks=checks,
        interval_ns=round(interval * SECOND),
        cooldown_ns=round(cooldown * SECOND),
        cooldown_up_ns=round(up * SECOND),
    )


def measured(
    value: float | None, name: str = "load", strategy: Strategy | None = None, **check: Any
) -> Result:
    """A value of None means no data yet."""
    points = () if value is None else (value,)
    new_check = Check(name=name, query="q", strategy=strategy or PassThrough(), **check)
    return Result(check=new_check, found=Measurement(points=points))


def failed(name: str = "broken", **check: Any) -> Result:
    new_check = Check(name=name, query="q", strategy=PassThrough(), **check)
    return Result(check=new_check, error="no answer")


def verdict(
    *results: Result,
    count: int = 5,
    at: float = 1000.0,
    last: Scaled | None = None,
    seen: Seen | None = None,
    use: Use = Use(),  # noqa: B008 - it cannot be changed
    bounds: Bounds = Bounds(0, 20),  # noqa: B008
) -> Verdict:
    low = Seen(0, ((950 * SECOND, 2),))
    return decide(
        policy(),
        results,
        count=count,
        bounds=bounds,
        last=last,
        use=use,
        seen=low if seen is None else seen,
        now_ns=round(at * SECOND),
    )[0]


def test_the_highest_check_wins_and_reports_why() -> None:
    actual_verdict = verdict(measured(7, "a"), measured(9, "b"), measured(1, "c"))
    assert (actual_verdict.count, actual_verdict.deciding, actual_verdict.why) == (
        9,
        "b",
        "measured 9",
    )
    capped = verdict(measured(99))
    assert (capped.count, capped.why) == (20, "measured 99; 20 is the maximum")
    # At the maximum, demand has no effect.
    assert verdict(measured(99), count=20) == Verdict(
        count=20, wanted=20, why="measured 99; 20 is the maximum", deciding="load"
    )


def test_grouped_checks_can_scale_in() -> None:
    busy = Threshold(lower=70, delta=1)
    idle = Threshold(upper=30, delta=-1)
    ungrouped = verdict(measured(10, "busy", busy), measured(10, "idle", idle))
    assert (ungrouped.wanted, ungrouped.count) == (5, 5)
    grouped = [measured(10, "busy", busy, group="g"), measured(10, "idle", idle, group="g")]
    assert verdict(*grouped).count == 4
    assert verdict(*grouped, measured(5, "other")).count == 5


def test_cooldown_follows_every_scaling_and_is_shorter_after_scale_out() -> None:
    for up, until in ((True, 1010), (False, 1050)):
        held = verdict(measured(9), last=Scaled(990 * SECOND, up))
        assert (held.count, held.held, held.until_ns) == (5, "cooling down", until * SECOND)
    assert verdict(measured(9), last=Scaled(979 * SECOND, up=True)).count == 9


def test_scale_in_needs_a_full_cooldown_of_low_load() -> None:
    new_leader = verdict(measured(2), seen=Seen())
    assert (new_leader.count, new_leader.wanted) == (5, 2)
    assert new_leader.held == "waiting to see if the load stays low"
    assert new_leader.until_ns == 1060 * SECOND
    busy = Seen(0, ((950 * SECOND, 5), (990 * SECOND, 2)))
    assert verdict(measured(2), seen=busy).until_ns == 1010 * SECOND
    assert verdict(measured(2), seen=Seen(0, ((950 * SECOND, 3), (990 * SECOND, 2)))).count == 3


def test_earlier_evaluations_take_little_memory() -> None:
    rng, seen = random.Random(1), Seen()
    forever = policy(cooldown=1e6)
    for second in range(2000):
        _, seen = decide(
            forever,
            [measured(rng.randrange(10))],
            count=9,
            bounds=Bounds(0, 20),
            last=None,
            use=Use(),
            seen=seen,
            now_ns=second * SECOND,
        )
    assert len(seen.wanted) <= 10


def test_missing_metrics_prevent_scale_in() -> None:
    assert verdict(measured(2), failed()).held == (
        'check "broken" failed, so the group is not scaled down'
    )
    assert verdict(measured(2), measured(None, "new")).count == 5
    assert verdict(measured(9), failed()).count == 9
    assert verdict(measured(2), failed(on_error="ignore")).count == 2
    assert verdict(measured(9), failed(on_error="fail")).count == 5
    assert verdict(failed()).count == 5


def test_a_group_that_is_in_use_keeps_one_allocation() -> None:
    idle = Seen(0, ((950 * SECOND, 0),))
    assert verdict(measured(0), count=1, seen=idle).count == 0
    assert verdict(measured(0), count=1, seen=idle, use=Use(connections=1)).count == 1
    assert verdict(measured(None), count=0, use=Use(connections=1)).count == 0


def test_out_of_bounds_count_is_corrected_immediately() -> None:
    now = Scaled(1000 * SECOND, up=True)
    assert verdict(measured(2), count=30, last=now).count == 20
    assert verdict(failed(), count=1, last=now, bounds=Bounds(3, 9)).count == 3


@pytest.mark.parametrize(
    ("count", "bounds", "waiting", "expected"),
    [(0, Bounds(0, 9), 2, 1), (1, Bounds(0, 9), 2, None), (0, Bounds(0, 0), 2, None)],
)
def test_a_connection_that_waits_wakes_a_group(
    count: int, bounds: Bounds, waiting: int, expected: int | None
) -> None:
    use = Use(connections=waiting, waiting=waiting)
    decision = wake(policy(), count=count, bounds=bounds, use=use, seen=Seen(), now_ns=SECOND)
    assert (decision and decision[0].count) == expected


def test_woken_group_stays_up_for_a_cooldown_of_low_load() -> None:
    idle = Seen(0, ((950 * SECOND, 0), (990 * SECOND, 0)))
    woken = wake(
        policy(),
        count=0,
        bounds=Bounds(0, 9),
        use=Use(1, 1),
        seen=idle,
        now_ns=995 * SECOND,
    )
    assert woken is not None
    last = Scaled(995 * SECOND, up=True)
    assert verdict(measured(0), count=1, at=1016, last=last, seen=woken[1]).count == 1
    assert verdict(measured(0), count=1, at=1056, last=last, seen=woken[1]).count == 0


# -- random policies under random load --------------------------------------------------------------------


class Service:
    """A service with evenly distributed load. Each allocation takes time to start and handles a load of at most 100."""

    def __init__(self, chance: random.Random) -> None:
        self.interval = chance.choice([1, 5, 10, 30])
        self.cooldown = chance.choice([0, 10, 60, 300])
        self.up = chance.choice([0, 10, self.cooldown])
        self.low = chance.randrange(4)
        self.high = self.low + chance.randrange(1, 40)
        self.starts_s = chance.choice([0, 3, 20])
        self.target = chance.uniform(30, 90)
        strategy = TargetValue(target=self.target, threshold=chance.choice([0.01, 0.1]))
        self.tolerance = strategy.threshold
        self.check = Check(name="cpu", query="avg_cpu", strategy=strategy)
        self.policy = policy(self.check, interval=self.interval, cooldown=self.cooldown, up=self.up)
        self.count = chance.randint(max(1, self.low), self.high)
        self.ready_at = [0.0] * self.count
        self.seen = Seen()
        self.last: Scaled | None = None
        self.changes: list[float] = []

    def run(self, load: float, begin: float, seconds: float) -> None:
        """Evaluate the policy at its interval."""
        now = begin
        while now < begin + seconds:
            now += self.interval
            running = sum(at <= now for at in self.ready_at)
            points = (min(100.0, load / running),) if running else ()
            result = Result(check=self.check, found=Measurement(points=points, of=running))
            now_ns = round(now * SECOND)
            decision, self.seen = decide(
                self.policy,
                [result],
                count=self.count,
                bounds=Bounds(self.low, self.high),
                last=self.last,
                use=Use(connections=1),
                seen=self.seen,
                now_ns=now_ns,
            )
            assert self.low <= decision.count <= self.high
            if decision.count != self.count:
                if self.last is not None:
                    rest_s = self.up if self.last.up else self.cooldown
                    assert now_ns - self.last.at_ns >= rest_s * SECOND
                self.last = Scaled(now_ns, decision.count > self.count)
                added = [now + self.starts_s] * (decision.count - self.count)
                self.ready_at = [*self.ready_at, *added][: decision.count]
                self.count = decision.count
                self.changes.append(now)

    def settling_s(self) -> float:
        """A scale-out may take several steps, because a saturated allocation reports only 100."""
        steps = math.ceil(math.log(self.high + 1) / math.log(min(1.5, 100 / self.target))) + 1
        window = max(self.cooldown, 2 * self.interval)
        return steps * (self.up + self.starts_s + 2 * self.interval) + 2 * window + self.cooldown


@pytest.mark.parametrize("seed", range(150))
def test_group_converges_and_is_stable_under_constant_load(seed: int) -> None:
    rng = random.Random(seed)
    service = Service(rng)
    now = 0.0
    for _ in range(4):
        load = rng.uniform(0, service.high * 100)
        settling_s = service.settling_s()
        service.run(load, now, settling_s)
        service.changes.clear()
        now += settling_s
        service.run(load, now, 20 * service.interval + 3 * service.cooldown)
        now += 20 * service.interval + 3 * service.cooldown
        assert service.changes == [], "it was scaled under constant load"
        needed = load / service.target
        minimum = min(math.ceil(needed), math.ceil(needed / (1 + service.tolerance)))
        maximum = max(math.ceil(needed), math.floor(needed / (1 - service.tolerance)))
        low, high = max(service.low, 1), service.high
        assert min(high, max(low, minimum)) <= service.count <= min(high, max(low, maximum))


@pytest.mark.parametrize("seed", range(20))
def test_noisy_load_does_not_cause_flapping(seed: int) -> None:
    rng = random.Random(seed)
    service = Service(rng)
    while service.cooldown < 30 * service.interval:
        service = Service(rng)
    service.run(service.high * 40, 0.0, service.settling_s())
    now, ups = service.settling_s(), []
    for _ in range(300):
        before = service.count
        service.run(service.high * rng.uniform(38, 42), now, service.interval)
        now += service.interval
        if service.count != before:
            ups.append(service.count > before)
    turns = sum(earlier != other for earlier, other in itertools.pairwise(ups))
    assert turns <= 2
