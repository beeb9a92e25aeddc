"""`chaos -explore` accuses no correct application. NOMADPY_CHAOS_RUNS repeats each exploration."""

import pytest

from tests.support.faults.exploring import RUNS, timed_exploration
from tests.support.faults.order_project import (
    node_project,
    order_project,
    queue_project,
    race_project,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize(
    ("project", "min_tried", "warnings"),
    [
        pytest.param(node_project, 30, {"stampede"}, id="node"),
        pytest.param(queue_project, 25, set(), id="slow-worker"),
        pytest.param(order_project, 80, set(), id="orders"),
        pytest.param(race_project, 80, {"hang"}, id="shop"),
    ],
)
@pytest.mark.parametrize("run", RUNS)
def test_a_correct_build_passes(site, tmp_path, debian, project, min_tried, warnings, run):
    result = timed_exploration(project(site, tmp_path / f"correct{run}", debian), status=0)
    assert {kind for finding in result["Findings"] for kind in finding["Kinds"]} <= warnings
    assert result["Unconfirmed"] == []
    assert len(result["Tried"]) > min_tried
