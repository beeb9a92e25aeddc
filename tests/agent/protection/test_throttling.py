"""Only lasting CPU throttling is reported."""

import pytest

from nomadpy.agent.protection.ranking import Consumer
from nomadpy.agent.protection.throttling import ThrottleWatch, starved_share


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


@pytest.mark.parametrize(("percent", "expected"), [("71.20", 0.71), ("12.00", None)])
def test_a_task_is_starved_if_none_of_its_threads_gets_a_cpu(tmp_path, percent, expected):
    lines = (("some", "99.00"), ("full", percent))
    (tmp_path / "cpu.pressure").write_text(
        "".join(f"{kind} avg10=0.00 avg60={value} avg300=0.00 total=1\n" for kind, value in lines)
    )
    assert starved_share([str(tmp_path / "absent"), str(tmp_path)]) == expected


@pytest.mark.parametrize(("mb_per_s", "expected"), [(2, True), (0, False)])
def test_only_a_growing_task_is_nearing_its_limit(mb_per_s, expected):
    task = Consumer(namespace="default", job_id="web", reserved_mb=64, limit_mb=200)
    for now_s in range(-60, 1, 5):
        task.trend.add(now_s, 150 + mb_per_s * now_s)
    assert task.is_nearing_limit == expected
