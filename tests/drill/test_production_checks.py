"""The production drill's checks fail on the histories that they are meant to catch."""

import pytest

from tests.support.drill.drill_load import Request
from tests.support.drill.production_checks import Sample, false_alarms, health_errors, ledger_errors


def test_lost_and_repeated_writes_are_errors_but_unacknowledged_ones_are_not():
    assert ledger_errors([1, 2, 3], [1, 3, 3, 4]) == [
        "acknowledged write 2 is lost",
        "write 3 was applied 2 times",
    ]


@pytest.mark.parametrize(
    ("state", "error", "seconds", "is_wrong"),
    [
        ("healthy", "503", 70, True),
        ("healthy", "503", 30, False),
        ("healthy", "", 100, False),
        ("failing", "", 100, True),
        ("failing", "503", 100, False),
    ],
)
def test_health_may_contradict_the_client_only_briefly(state, error, seconds, is_wrong):
    samples = [Sample(at, {"ledger-web": state, "ledger-db": "healthy"}) for at in range(seconds)]
    requests = [Request(at, at, at + 0.5, error) for at in range(seconds)]
    assert bool(health_errors(samples, requests)) == is_wrong
    assert bool(false_alarms(samples)) == (state == "failing")
