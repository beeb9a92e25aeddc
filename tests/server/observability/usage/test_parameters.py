"""The time ranges, steps and prices of usage queries."""

import pytest

from nomadpy.models.usage import Window
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.observability.usage.parameters import history_window, price, total_window

NOW = 1_800_000_007  # 2027-01-15T08:00:07Z


@pytest.mark.parametrize(
    ("flags", "step_s", "steps"),
    [
        ({}, 15, 241),
        ({"points": "30"}, 120, 31),
        ({"since": "5m", "step": "1s"}, 15, 21),
        ({"step": "7m"}, 600, 7),
        ({"since": "2h", "step": "15s"}, 600, 13),
        ({"since": "7d"}, 3000, 203),
        ({"since": "365d", "step": "1d"}, 86400, 8),
        ({"since": "2027-01-15T08:50:00+01:00", "until": "2027-01-15T07:50:59Z"}, 15, 4),
        ({"since": "1m", "until": "2030-01-01T00:00:00Z"}, 15, 5),
    ],
)
def test_the_step_is_rounded_up_to_a_resolution_that_clients_have(flags, step_s, steps):
    window = history_window(flags, NOW)
    assert (window.step_s, window.steps, window.start_s % step_s) == (step_s, steps, 0)


def test_totals_cover_the_period_in_one_interval():
    assert total_window({}, NOW) == Window(NOW - 7 - 86400, 86400 + 600, 1)


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ({"since": "yesterday"}, 'invalid since "yesterday"'),
        ({"since": "-1h"}, "invalid since"),
        ({"since": "2027-01-15T07:00:00"}, "invalid since"),
        ({"since": "9" * 400 + "h"}, "invalid since"),
        ({"since": "1h", "until": "2h"}, "earlier than until"),
        ({"since": "2030-01-01T00:00:00Z"}, "must be in the past"),
        ({"since": "9d", "until": "8d"}, "kept for 7 days"),
        ({"step": "0"}, "invalid step"),
        ({"step": "15"}, "invalid step"),
        ({"points": "0"}, "invalid points"),
    ],
)
def test_invalid_periods_are_rejected(flags, error):
    with pytest.raises(InvalidRequestError, match=error):
        history_window(flags, NOW)


@pytest.mark.parametrize("text", ["$1", "-1", "nan", "inf", "0,5"])
def test_invalid_prices_are_rejected(text):
    with pytest.raises(InvalidRequestError, match="invalid cpu_price"):
        price({"cpu_price": text}, "cpu_price")
