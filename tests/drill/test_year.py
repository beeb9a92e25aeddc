"""A year in the life of one application, on a cluster that the previous release set up. NOMADPY_YEAR_SEED selects the events."""

import pytest

from tests.support.drill.year import running_year
from tests.support.drill.year_events import SEED, events_of, live_through

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def year(tmp_path_factory):
    with running_year(tmp_path_factory.mktemp("journals")) as year:
        yield year


@pytest.mark.parametrize("event", events_of(SEED))
def test_the_reports_are_true_and_the_application_is_protected(year, event):
    live_through(year, event)
