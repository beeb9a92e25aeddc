"""A comparison blames the new instances only for requests that the old ones handle better."""

import pytest

from nomadpy.models.stacks.observations import Tally
from nomadpy.server.applications.releases.judging.comparison import Comparison


def result(*rows):
    """Repeat tallies for ten seconds. A row has a path, whether it is old, its requests and its errors."""
    comparison = Comparison("web")
    for second in range(10):
        tallies = [
            Tally(
                service="web",
                path=path.format(second),
                job_id="web",
                is_old=is_old,
                requests=requests,
                errors={"a": errors} if errors else {},
                is_comparable=True,
            )
            for path, is_old, requests, errors in rows
        ]
        comparison.add(tallies, second)
    return comparison.result()[0]


@pytest.mark.parametrize("on_old", [[], [("POST /pay", True, 1, 1)]])
def test_an_outage_on_a_path_that_mostly_reaches_the_new_instance_is_not_its_fault(on_old):
    assert result(("POST /pay", False, 5, 5), ("GET /", True, 20, 0), *on_old) is None


def test_errors_that_are_spread_over_many_rare_paths_add_up():
    assert "10 of 10 requests failed" in result(("GET /{}", False, 1, 1), ("GET /", True, 2, 0))
