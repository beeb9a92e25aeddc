"""Only lasting CPU throttling is reported."""

import pytest

from nomadpy.agent.protection.throttling import ThrottleWatch


@pytest.mark.parametrize(
    ("periods_per_s", "reports"),
    [
        ([0] * 100 + [9] * 70, [pytest.approx(0.9, abs=0.1)]),
        ([10] * 25 + [0] * 200, []),
        ([3] * 300, []),
    ],
)
def test_a_task_must_be_throttled_for_most_of_a_minute(periods_per_s, reports):
    watch = ThrottleWatch()
    shares = [
        watch.throttled_share(now_s, sum(periods_per_s[:now_s]))
        for now_s in range(0, len(periods_per_s), 5)
    ]
    assert list(filter(None, shares)) == reports
