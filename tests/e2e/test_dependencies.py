"""Jobs that wait for each other and dispatches that wait for their turn, as real processes on one agent.

The full figures are those of `./run bench dependencies`.
"""

from __future__ import annotations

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
            "/v1/nodes", lambda nodes: any(one["Status"] == "ready" for one in nodes or ())
        )
        yield ApiClient(agent.address)
    finally:
        agent.stop()


def test_a_graph_with_failures_and_retries_runs_exactly_what_can(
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


def test_no_more_dispatches_run_at_once_than_may_and_none_is_forgotten(
    api: ApiClient, tmp_path: Path
) -> None:
    run_dispatches(api, Journal(tmp_path / "journal"), 20, 3)
