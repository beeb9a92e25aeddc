"""Scaling policies in the Nomad Autoscaler's format."""

import random
from datetime import datetime
from typing import Any

import pytest

from nomadpy.scheduler.scaling.policy import Defaults, read_policy
from nomadpy.scheduler.scaling.strategies import (
    FixedValue,
    Measurement,
    PassThrough,
    TargetValue,
    Threshold,
    read_strategy,
)

SECOND = 1_000_000_000


def check(name: str = "cpu", **body: Any) -> dict[str, Any]:
    block = {
        "query": "avg_cpu",
        "strategy": [{"target-value": [{"target": 70}]}],
        **body,
    }
    return {name: [{k: v for k, v in block.items() if v is not None}]}


def test_full_policy_is_parsed() -> None:
    actual_policy = read_policy(
        {
            "cooldown": "1m30s",
            "cooldown_on_scale_up": "10s",
            "evaluation_interval": "5s",
            "on_check_error": "fail",
            "check": [
                check(),
                check(
                    "load",
                    source="prometheus",
                    query_window="instant",
                    query_window_offset="2m",
                    group="g",
                    on_error="ignore",
                    strategy=[{"threshold": [{"lower_bound": "1", "delta": -1}]}],
                ),
            ],
            "target": [{"nomad": [{"Group": "g"}]}],
        },
        Defaults(),
    )
    policy = actual_policy.policy
    assert (actual_policy.problems, actual_policy.ignored) == ([], [])
    assert (policy.interval_ns, policy.cooldown_ns) == (5 * SECOND, 90 * SECOND)
    assert policy.cooldown_up_ns == 10 * SECOND
    first, second = policy.checks
    assert (first.source, first.on_error, first.strategy) == (
        "nomad-apm",
        "fail",
        TargetValue(target=70),
    )
    assert (second.window_ns, second.offset_ns, second.group) == (0, 120 * SECOND, "g")
    assert (second.on_error, second.strategy) == ("ignore", Threshold(lower=1, delta=-1))


def test_defaults_match_the_nomad_autoscaler() -> None:
    actual_policy = read_policy({"check": [check()]}, Defaults())
    policy = actual_policy.policy
    assert actual_policy.problems == []
    assert (policy.interval_ns, policy.cooldown_ns) == (10 * SECOND, 300 * SECOND)
    assert policy.cooldown_up_ns == policy.cooldown_ns
    assert read_policy(None, Defaults()).policy.checks == ()


@pytest.mark.parametrize(
    ("block", "message"),
    [
        ({"cooldown": 5}, "cooldown must be a duration such as \"30s\", not '5'"),
        ({"cooldown": "-5s"}, "cooldown must be between 0s and one year"),
        ({"evaluation_interval": "1ms"}, "evaluation_interval must be between 1s"),
        ({"schedule": [{}]}, "either end or duration"),
        ({"schedule": [{"start": "@daily", "duration": "1h"}]}, "five-field"),
        ({"schedule": [{"start": "0 9 * * *", "end": "0 0 30 2 *"}]}, "end must be"),
        ({"schedule": [{"start": "0 9 * * *", "duration": "0s"}]}, "duration must be"),
        ({"on_check_error": "stop"}, 'on_check_error must be "fail" or "ignore"'),
        ({"check": [check(query=None)]}, 'check "cpu": requires a query'),
        ({"check": [check(query=7)]}, 'check "cpu": query must be a string'),
        ({"check": [check(query="x" * 5000)]}, "the query is 5000 characters"),
        ({"check": [check(source="prom")]}, 'unknown source "prom"; available: nomad-apm'),
        ({"check": [check(strategy=None)]}, "requires exactly one strategy block; found 0"),
        ({"check": [check(strategy=[{"pid": [{}]}])]}, 'unknown strategy "pid"'),
        ({"check": [check(), check()]}, 'duplicate check name "cpu"'),
        ({"check": [check(str(n)) for n in range(21)]}, "has 21 checks, but the limit is 20"),
    ],
)
def test_every_error_includes_its_location(block: dict[str, Any], message: str) -> None:
    (problem,) = read_policy(block, Defaults(), sources=["nomad-apm"]).problems
    assert message in problem


def test_unknown_settings_are_reported_and_ignored() -> None:
    strategy = {"driver": "threshold", "lower_bound": 30, "higher_bound": 100, "delta": 1}
    block = {
        "enabled": True,
        "coldown": "5s",
        "check": [check(strategy=[{"threshold": [strategy]}], qery="x")],
    }
    policy = read_policy(block, Defaults())
    assert policy.problems == []
    assert policy.policy.checks[0].strategy == Threshold(lower=30, delta=1)
    assert [text.partition(": ")[2] or text for text in policy.ignored] == [
        'unknown setting "enabled".',
        'unknown setting "coldown". Did you mean "cooldown"?',
        'unknown setting "qery". Did you mean "query"?',
        'unknown setting "driver".',
        'unknown setting "higher_bound". Did you mean "upper_bound"?',
    ]


@pytest.mark.parametrize(
    ("name", "body", "message"),
    [
        ("target-value", {}, "requires a non-negative target"),
        ("target-value", {"target": True}, "target must be a number"),
        ("threshold", {"delta": 1}, "requires lower_bound or upper_bound"),
        ("threshold", {"lower_bound": 1, "delta": 1, "value": 2}, "requires exactly one of delta"),
        ("threshold", {"lower_bound": 1, "delta": 1.5}, "delta must be a whole number"),
        ("fixed-value", {"value": -1}, "value must be a whole number of at least 0"),
        ("pass-through", {"max_scale_up": "no"}, "max_scale_up must be a number"),
    ],
)
def test_strategies_report_missing_settings(name: str, body: dict[str, Any], message: str) -> None:
    assert message in " ".join(read_strategy(name, body)[1])


def test_no_block_crashes_the_parser() -> None:
    rng = random.Random(7)
    words = ["check", "strategy", "target-value", "target", "query", "cooldown", "5s", "", "x"]

    def anything(depth: int) -> Any:
        kind = rng.randrange(8 if depth else 5)
        if kind < 5:
            return [None, True, rng.uniform(-1e300, 1e300), rng.choice(words), 3][kind]
        if kind == 5:
            return [anything(depth - 1) for _ in range(rng.randrange(3))]
        return {rng.choice(words): anything(depth - 1) for _ in range(rng.randrange(4))}

    for _ in range(3000):
        block = anything(6)
        read_policy(block if isinstance(block, dict) else {"check": block}, Defaults())


@pytest.mark.parametrize(
    ("value", "count", "expected"),
    [
        (80, 10, 12),
        (70, 10, None),
        (70.6, 10, None),
        (35, 10, 5),
        (0, 3, 0),
        (140, 0, 2),
        (0, 0, 0),
    ],
)
def test_target_value_is_extrapolated(value: float, count: int, expected: int | None) -> None:
    measurement = Measurement(points=(1.0, value))
    assert TargetValue(target=70).advise(measurement, count).count == expected


def test_starting_allocations_do_not_cause_overshoot() -> None:
    target = TargetValue(target=50)
    # Five of ten are running and saturated, so ten are needed.
    assert target.advise(Measurement(points=(100,), of=5), 10).count == 10
    # Five of ten are nearly idle: the other five are counted as loaded.
    assert target.advise(Measurement(points=(10,), of=5), 10).count == 6
    assert target.advise(Measurement(points=(200,), of=5), 10).count == 20


def test_a_queue_that_should_be_empty_has_one_worker_for_each_item_at_first() -> None:
    assert TargetValue(target=0).advise(Measurement(points=(3,)), 0).count == 3


def test_thresholds_count_the_points_within_bounds() -> None:
    step = Threshold(lower=70, upper=100, delta=2, needed=3)
    assert step.advise(Measurement(points=(80, 60, 90, 75)), 4).count == 6
    assert step.advise(Measurement(points=(80, 60, 60, 75)), 4).count is None
    assert step.advise(Measurement(points=(99,)), 4).count == 6
    assert Threshold(upper=30, percentage=-50).advise(Measurement(points=(1,)), 5).count == 3
    assert Threshold(upper=30, value=7).advise(Measurement(points=(1,)), 5).count == 7
    assert Threshold(upper=30, delta=-9).advise(Measurement(points=(1,)), 5).count == 0


def test_a_step_may_be_limited() -> None:
    strategy = PassThrough(max_up=3, max_down=1)
    assert [strategy.advise(Measurement(points=(n,)), 5).count for n in (50, 5.9, 0, -4)] == [
        8,
        5,
        4,
        4,
    ]
    assert FixedValue(value=4).advise(Measurement(points=(0,)), 9).count == 4
    assert PassThrough().advise(Measurement(points=()), 9).count is None


@pytest.mark.parametrize("until", [{"end": "0 6 * * *"}, {"duration": "8h"}])
def test_a_schedule_includes_its_start_and_not_its_end(until) -> None:
    block = {"schedule": [{"start": "0 22 * * 1-5", **until}]}
    parsed = read_policy(block | {"check": [check(**block)]}, Defaults())
    assert not parsed.problems + parsed.ignored
    # January 1, 2027 is a Friday.
    times = "01T21:59:59 01T22:00:00 02T05:59:59 02T06:00:00 02T23:00:00 04T22:30:00".split()
    seconds = [int(datetime.fromisoformat(f"2027-01-{time}Z").timestamp()) for time in times]
    for schedule in (parsed.policy.schedule, parsed.policy.checks[0].schedule):
        assert [schedule.is_active(at * SECOND) for at in seconds] == [0, 1, 1, 0, 0, 1]
