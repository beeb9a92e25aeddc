"""The server core under faults, on virtual time: every guarantee holds once the faults are healed.

tests/support/selection.py chooses the seeds. Replay a failure with `./run sim --seeds SEED --log debug`, and add its
seed to FAILED once it is fixed.
"""

import pytest

from nomadpy.simulator.faults import DOWNGRADE, KINDS, UPGRADE
from nomadpy.simulator.scenario import run_seed
from tests.support import selection
from tests.support.simulation.seed_pool import run_seeds

FAILED: tuple[int, ...] = ()
SEEDS = selection.seeds(300 if selection.LONG else 2, failed=FAILED)


@pytest.mark.slow
@pytest.mark.seeded
def test_acknowledged_jobs_reach_their_count_and_no_node_is_overfilled() -> None:
    verdicts = run_seeds(run_seed, SEEDS)
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)
    assert all(v.acknowledged for v in verdicts)


@pytest.mark.slow
def test_every_invariant_holds_under_every_kind_of_fault() -> None:
    """Any change to the servers changes which faults a seed draws, so try seeds until all kinds have occurred."""
    missing = {*KINDS, UPGRADE, DOWNGRADE}
    acknowledged = restores = 0
    for count, seed in enumerate(range(4, 40), 1):
        verdict = run_seed(seed)
        assert not verdict.violation, f"seed {seed}: {verdict.violation} (faults: {verdict.faults})"
        missing -= set(verdict.faults)
        acknowledged += verdict.acknowledged
        restores += verdict.restores
        if restores and not missing:
            assert acknowledged > 30 * count
            return
    pytest.fail(f"{restores} restores, and these faults never occurred: {missing}")


def test_same_seed_produces_the_same_run() -> None:
    first, second = run_seed(7, trouble_s=15.0), run_seed(7, trouble_s=15.0)
    assert first == second
    assert run_seed(8, trouble_s=15.0) != first


@pytest.mark.slow
def test_control_disks_that_lie_about_sync_are_caught() -> None:
    verdicts = (run_seed(seed, lying_disks=True) for seed in range(5, 17))
    assert any(v.violation for v in verdicts), "twelve seeds with lying disks lost nothing"
