"""In an overloaded cluster, jobs of every type and priority preempt each other while nodes fail, drain and return.

tests/support/selection.py chooses the seeds. Replay a failure with `./run sim --seeds SEED --crowded --log debug`, and
add its seed to FAILED once it is fixed.
"""

import functools

import pytest

from nomadpy.scheduler.capacity import plan_fit
from nomadpy.scheduler.placement.cluster import NodeState
from nomadpy.simulator.scenario import run_seed
from nomadpy.state.tables import quotas
from tests.support import selection
from tests.support.simulation.seed_pool import run_seeds

FAILED: tuple[int, ...] = (862913,)
# This one has enough evictions, whichever other seeds are chosen.
MANY_EVICTIONS = 5
SEEDS = [MANY_EVICTIONS, *selection.seeds(60 if selection.LONG else 1, failed=FAILED)]


@pytest.mark.slow
@pytest.mark.seeded
def test_no_placeable_job_waits_and_no_node_is_overcommitted() -> None:
    verdicts = run_seeds(functools.partial(run_seed, crowded=True), SEEDS)
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)
    assert sum(v.evicted for v in verdicts) > 5 * len(SEEDS)


@pytest.mark.rotating(3)
def test_same_crowded_seed_produces_the_same_run() -> None:
    first, second = (run_seed(3, trouble_s=10.0, crowded=True) for _ in range(2))
    assert first == second
    assert first.violation == ""


@pytest.mark.rotating(3)
def test_servers_that_give_away_the_port_of_a_stopping_allocation_are_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Control: the invariant must fail with the rule disabled."""
    holders = NodeState.holders
    monkeypatch.setattr(plan_fit, "taken_by_leaving", lambda *_: "")
    monkeypatch.setattr(
        NodeState, "holders", lambda self: [a for a in holders(self) if a.desired_status == "run"]
    )
    assert "port 900" in run_seed(1, trouble_s=10.0, crowded=True).violation


@pytest.mark.rotating(3)
def test_plans_that_exceed_a_concurrently_lowered_quota_are_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Control: the invariant must fail without the check at apply time."""
    assert run_seed(2, trouble_s=10.0, crowded=True).violation == ""
    monkeypatch.setattr(quotas, "over", lambda *_: "")
    assert "quota teams has" in run_seed(2, trouble_s=10.0, crowded=True).violation
