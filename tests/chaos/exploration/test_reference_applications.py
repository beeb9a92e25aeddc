"""`chaos -explore` on Django and WordPress, on one host. tests/drill/test_exploration.py confirms these findings without a relay."""

import pytest

from tests.support.faults.exploring import RUNS, timed_exploration
from tests.support.faults.reference_project import django_project, wordpress_project

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def links_that_hang(result):
    hangs = (finding["Replay"] for finding in result["Findings"] if "hang" in finding["Kinds"])
    return {spec.partition("=")[2].split()[0] for spec in hangs}


def other_findings(result):
    return {f["Replay"]: f["Kinds"] for f in result["Findings"] if f["Kinds"] != ["hang"]}


@pytest.mark.parametrize("run", RUNS)
def test_django_only_lacks_timeouts(site, tmp_path, run):
    result = timed_exploration(django_project(site, tmp_path / f"django{run}"), status=0)
    assert links_that_hang(result) == {"nginx/web", "web/db"}
    assert other_findings(result) == {}
    assert result["Unconfirmed"] == []


@pytest.mark.parametrize("run", RUNS)
def test_wordpress_stores_a_post_twice_when_a_reply_is_lost(site, tmp_path, run):
    result = timed_exploration(wordpress_project(site, tmp_path / f"wordpress{run}"), status=1)
    assert links_that_hang(result) == {"nginx/wordpress", "wordpress/db"}
    assert other_findings(result) == {
        "lose-reply=wordpress/db INSERT wp_posts": ["duplicated-write"]
    }
    assert result["Unconfirmed"] == []
