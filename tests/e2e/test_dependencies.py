"""Job dependencies and queued dispatches, with real processes on one agent.

`./run bench dependencies` runs them at full size.
"""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.dependencies import Journal, Step, run_dispatches, run_graph
from bench.start import DevAgent
from nomadpy.demo.client import ApiClient

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiClient]:
    """A development agent with a ready node."""
    agent = DevAgent(tmp_path_factory.mktemp("agent"), dict(os.environ))
    try:
        agent.seconds_until(
            "/v1/nodes", lambda nodes: any(node["Status"] == "ready" for node in nodes or ())
        )
        yield ApiClient(agent.address)
    finally:
        agent.stop()


def test_a_graph_with_failures_and_retries_runs_exactly_the_eligible_jobs(
    api: ApiClient, tmp_path: Path
) -> None:
    steps = [
        Step("first", (), 0, 0),
        Step("retried", ("first",), 1, 1),
        Step("hopeless", ("first",), 1, 0),
        Step("both", ("first", "retried"), 0, 0),
        Step("behind", ("hopeless", "both"), 0, 0),
        Step("last", ("behind",), 0, 0),
    ]
    run_graph(api, Journal(tmp_path / "journal"), steps)


def test_all_dispatches_run_within_the_concurrency_limit(api: ApiClient, tmp_path: Path) -> None:
    run_dispatches(api, Journal(tmp_path / "journal"), 20, 3)
