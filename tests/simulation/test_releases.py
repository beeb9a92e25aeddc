"""A release's status matches what runs, under faults. Replay a seed with `./run sim --releases --seeds SEED`."""

import pytest

from nomadpy.server.applications.releases import drafting, steps
from nomadpy.simulator.scenario import run_seed
from tests.support import selection

FAILED = ()
SEEDS = selection.seeds(40 if selection.LONG else 1, failed=FAILED)


@pytest.mark.slow
@pytest.mark.seeded
def test_every_status_matches_the_tasks_on_the_hosts():
    verdicts = [run_seed(seed, releases=True) for seed in SEEDS]
    assert {verdict.seed: verdict.violation for verdict in verdicts if verdict.violation} == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "name", "broken", "expected"),
    [
        (steps, "plan_revert", lambda row, *_: row, "should run after"),
        (steps, "_verify", lambda row, _: steps.Step(row), "never finished"),
        (drafting, "one_at_a_time", lambda ordered, *_: tuple(ordered), "two members were down"),
    ],
)
def test_control_a_broken_build_is_caught(monkeypatch, module, name, broken, expected):
    monkeypatch.setattr(module, name, broken)
    assert expected in run_seed(1, releases=True, trouble_s=0.1).violation
