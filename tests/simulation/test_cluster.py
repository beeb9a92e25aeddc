"""The whole server core under faults, on virtual time: every promise made to a user holds once the world is healed.

The commit chooses the seeds (tests/support/rotation.py). A failure names its seed; replay it with `./run sim --seeds SEED --log debug`,
and add it to FAILED when it is fixed.
"""

from __future__ import annotations

import concurrent.futures
import os

import pytest

from nomadpy.simulator.faults import DOWNGRADE, KINDS, UPGRADE
from nomadpy.simulator.scenario import run_seed
from tests.support import rotation

FAILED: tuple[int, ...] = ()
# Together these have every kind of fault, whichever seeds the commit chooses.
EVERY_FAULT = (4, 6, 8, 9, 10)
CHOSEN = [*EVERY_FAULT, *rotation.seeds(300 if rotation.LONG else 2, failed=FAILED)]
SEEDS = len(CHOSEN)


@pytest.mark.slow
def test_acknowledged_jobs_reach_their_count_and_no_node_is_overfilled() -> None:
    with concurrent.futures.ProcessPoolExecutor(os.cpu_count()) as pool:
        verdicts = list(pool.map(run_seed, CHOSEN))
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)
    # The schedules must have been worth their name.
    assert sum(v.acknowledged for v in verdicts) > 30 * SEEDS
    # Calls of the operator that got no answer are counted beside the faults.
    kinds = {kind for v in verdicts for kind in v.faults if not kind.endswith("-unanswered")}
    assert kinds >= {*KINDS, UPGRADE, DOWNGRADE}
    assert sum(v.restores for v in verdicts) > SEEDS // 10


def test_one_seed_is_one_world() -> None:
    first, again = run_seed(7, trouble_s=15.0), run_seed(7, trouble_s=15.0)
    assert first == again
    assert run_seed(8, trouble_s=15.0) != first


@pytest.mark.slow
def test_control_disks_that_lie_about_sync_are_caught() -> None:
    verdicts = (run_seed(seed, lying_disks=True) for seed in range(5, 17))
    assert any(v.violation for v in verdicts), "twelve seeds with lying disks lost nothing"
