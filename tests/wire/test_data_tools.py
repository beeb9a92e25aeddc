"""Airflow, Prefect, Dagster and JupyterHub get from a `cluster init` cluster what they get from Nomad."""

import pytest

from tests.compare.programs import find_nomad
from tests.support.data_tools.live import TOOLS, run_tool
from tests.support.data_tools.replay import RECORDINGS, problems, replay
from tests.support.wire.comparison import load

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

OUTCOMES = {
    # The operator takes any output for success (third), and the executor runs out of slots (last).
    "airflow": [
        "success",
        "failed",
        "success",
        "success",
        "failed",
        "failed",
        "success",
        "scheduled",
    ],
    "prefect": [
        f"{state}, run count 1" for state in ("COMPLETED", "FAILED", "CANCELLED", "COMPLETED")
    ],
    "dagster": ["SUCCESS", "FAILURE", "CANCELED", "SUCCESS"],
    "jupyterhub": [
        "saved Untitled.ipynb",
        "not started",
        "stopped with a python3 kernel",
        "saved Untitled.ipynb",
    ],
}


@pytest.fixture(scope="module")
def replayed():
    return replay({tool: list(load(RECORDINGS, tool).values()) for tool in TOOLS})


@pytest.mark.parametrize("tool", TOOLS)
def test_recorded_requests_get_the_responses_that_nomad_gave(tool, replayed):
    differences = [
        f"{recorded['name']}: {recorded['request']['path']}: {problem}"
        for recorded, exchange in zip(load(RECORDINGS, tool).values(), replayed[tool], strict=True)
        for problem in problems(recorded, exchange)
    ]
    assert not differences, "\n".join(differences)


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "tool"),
    # The runs on Nomad show that the bugs which the manual describes are not ours.
    [*(("nomadpy", tool) for tool in TOOLS), ("nomad", "airflow"), ("nomad", "prefect")],
)
def test_unmodified_tool_succeeds_fails_cancels_and_runs_again(program, tool):
    outcomes = run_tool(tool, find_nomad() if program == "nomad" else None)["outcomes"]
    assert list(outcomes.values()) == OUTCOMES[tool], outcomes
