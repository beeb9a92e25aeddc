"""The year drill with the seed after NOMADPY_YEAR_SEED, which has the other half of the events."""

import pytest

from tests.support.drill.year import running_year
from tests.support.drill.year_events import SEED, events_of, live_through

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def year(tmp_path_factory):
    with running_year(tmp_path_factory.mktemp("journals")) as year:
        yield year


@pytest.mark.parametrize("event", events_of(SEED + 1))
def test_the_reports_are_true_and_the_application_is_protected(year, event):
    live_through(year, event)
