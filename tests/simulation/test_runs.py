"""Every run has exactly one result, under faults. Replay a seed with `./run sim --runs --seeds SEED`."""

import pytest

from nomadpy.agent.workers.workload import Workload
from nomadpy.jobspec import run_results
from nomadpy.simulator.scenario import run_seed
from nomadpy.state.tables import runs
from tests.support import selection

FAILED = ()
SEEDS = selection.seeds(40 if selection.LONG else 1, failed=FAILED)


@pytest.mark.slow
@pytest.mark.seeded
def test_every_run_has_exactly_one_result():
    verdicts = [run_seed(seed, runs=True, trouble_s=20.0) for seed in SEEDS]
    assert {verdict.seed: verdict.violation for verdict in verdicts if verdict.violation} == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "name", "broken", "expected"),
    [
        (runs, "with_key", lambda *_: None, "two runs"),
        (run_results, "has_succeeded", lambda _: True, "should have failed"),
    ],
)
def test_control_a_broken_build_is_caught(monkeypatch, module, name, broken, expected):
    monkeypatch.setattr(module, name, broken)
    assert expected in run_seed(1, runs=True, trouble_s=3.0).violation


@pytest.mark.slow
@pytest.mark.seeded
def test_every_run_of_warm_workers_has_exactly_one_result():
    verdicts = [run_seed(seed, runs=True, real_agents=True, trouble_s=20.0) for seed in SEEDS]
    assert {verdict.seed: verdict.violation for verdict in verdicts if verdict.violation} == {}


@pytest.mark.slow
def test_control_work_that_goes_on_after_its_result_is_caught(monkeypatch):
    def abandon(worker, execution, ending):
        execution.call.task.cancel()
        worker._finish(execution, execution.outcome(ending))

    monkeypatch.setattr(Workload, "_end_early", abandon)
    assert "goes on" in run_seed(1, runs=True, real_agents=True, trouble_s=10.0).violation
