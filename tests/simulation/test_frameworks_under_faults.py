"""Frameworks and jobs together, under faults.

Replay a failure with `./run sim --frameworks --seconds 20 --seeds SEED --log debug`, and add its seed to FAILED once it
is fixed.
"""

import pytest

from nomadpy.scheduler import service_scheduler
from nomadpy.server.integrations.frameworks.sessions import Sessions
from nomadpy.simulator.scenario import run_seed
from tests.support import selection

FAILED: tuple[int, ...] = ()
SEEDS = selection.seeds(20 if selection.LONG else 1, failed=FAILED)

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.seeded
def test_no_node_is_overcommitted_and_every_framework_learns_the_end_of_every_task(
    seed: int,
) -> None:
    verdict = run_seed(seed, frameworks=True, trouble_s=20.0)
    assert not verdict.violation, verdict.faults


@pytest.mark.long
def test_control_a_leader_that_sends_updates_only_once_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Sessions, "_resend", lambda *_: None)
    assert "was not told the end" in run_seed(1, frameworks=True, trouble_s=20.0).violation


@pytest.mark.long
def test_control_a_scheduler_that_replaces_the_tasks_of_frameworks_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(service_scheduler, "launched_by", lambda _: "")
    violations = (run_seed(seed, frameworks=True).violation for seed in range(1, 30))
    assert any("no task agrees" in violation for violation in violations)
