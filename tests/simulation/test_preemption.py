"""Too little room: jobs of every type and priority evict each other while nodes fail, drain and come back.

tests/support/selection.py chooses the seeds. Replay one with `./run sim --seeds SEED --crowded --log debug`, and add it to
FAILED when it is fixed.
"""

from __future__ import annotations

import concurrent.futures
import functools
import os

import pytest

from nomadpy.scheduler.capacity import plan_fit
from nomadpy.scheduler.placement.cluster import NodeState
from nomadpy.simulator.scenario import run_seed
from nomadpy.state.tables import quotas
from tests.support import selection

FAILED: tuple[int, ...] = (862913,)
# This one has enough evictions, whichever other seeds are chosen.
MANY_EVICTIONS = 5
CHOSEN = [MANY_EVICTIONS, *selection.seeds(60 if selection.LONG else 1, failed=FAILED)]


@pytest.mark.slow
@pytest.mark.seeded
def test_nobody_waits_who_could_be_placed_and_no_node_is_overfilled() -> None:
    with concurrent.futures.ProcessPoolExecutor(os.cpu_count()) as pool:
        verdicts = list(pool.map(functools.partial(run_seed, crowded=True), CHOSEN))
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)
    assert sum(v.evicted for v in verdicts) > 5 * len(CHOSEN)


@pytest.mark.rotating(3)
def test_one_crowded_seed_is_one_world() -> None:
    first, again = (run_seed(3, trouble_s=10.0, crowded=True) for _ in range(2))
    assert first == again
    assert first.violation == ""


@pytest.mark.rotating(3)
def test_servers_that_give_away_the_port_of_a_stopping_allocation_are_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A control: with the rule switched off, the invariant must find it."""
    holders = NodeState.holders
    monkeypatch.setattr(plan_fit, "taken_by_leaving", lambda *_: "")
    monkeypatch.setattr(
        NodeState, "holders", lambda self: [a for a in holders(self) if a.desired_status == "run"]
    )
    assert "port 900" in run_seed(1, trouble_s=10.0, crowded=True).violation


@pytest.mark.rotating(3)
def test_plans_that_exceed_a_quota_which_was_lowered_meanwhile_are_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A control: without the check where plans are applied, the invariant must find it."""
    assert run_seed(2, trouble_s=10.0, crowded=True).violation == ""
    monkeypatch.setattr(quotas, "over", lambda *_: "")
    assert "quota teams has" in run_seed(2, trouble_s=10.0, crowded=True).violation
