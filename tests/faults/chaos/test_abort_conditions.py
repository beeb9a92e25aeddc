"""Conditions that abort a run."""

import pytest

from nomadpy.chaos.experiment.abort_conditions import FEWEST, Watch, parse_condition
from tests.support.faults.probe_calls import make_call


@pytest.mark.parametrize(
    ("text", "quantile", "maximum", "window_s"),
    [
        ("errors > 5 %", None, 0.05, 10.0),
        ("errors>0.5% over 1m", None, 0.005, 60.0),
        ("p99 > 500ms", 0.99, 500.0, 10.0),
        ("p99.9 > 1.5s over 30s", 0.999, 1500.0, 30.0),
    ],
)
def test_condition_is_parsed(
    text: str, quantile: float | None, maximum: float, window_s: float
) -> None:
    condition = parse_condition(text)
    assert condition.quantile == (None if quantile is None else pytest.approx(quantile))
    assert condition.most == pytest.approx(maximum)
    assert condition.window_s == window_s


@pytest.mark.parametrize(
    "text",
    [
        *("", "errors", "errors < 5 %", "errors > 5", "errors > 5ms", "errors > 100 %"),
        *("errors > . %", "p99 > 5 %", "p99 > 5 parsecs", "p99 > 1s over 1ms"),
        *("p99 > 1s over long", "x > 5 %"),
    ],
)
def test_invalid_condition_error_shows_the_syntax(text: str) -> None:
    with pytest.raises(ValueError, match=r"errors > 5 %|cannot exceed 100|between 1s and 1h"):
        parse_condition(text)


def test_error_rate_covers_only_the_window() -> None:
    watch = Watch(parse_condition("errors > 50 % over 1s"))
    for n in range(FEWEST - 1):
        watch.add(make_call(n, error="timeout"))
        assert watch.too_much() == ""
    watch.add(make_call(FEWEST))
    assert watch.too_much() == "90.0% of 10 requests failed"
    for n in range(FEWEST):
        watch.add(make_call(5000 + n))
    assert watch.too_much() == ""


def test_slow_failures_count_for_the_latency() -> None:
    watch = Watch(parse_condition("p50 > 100ms"))
    for n in range(FEWEST):
        watch.add(make_call(n))
    assert watch.too_much() == ""
    for n in range(FEWEST + 1):
        watch.add(make_call(n, took_ms=900, error="timeout"))
    assert watch.too_much() == "900 ms of 21 requests"
