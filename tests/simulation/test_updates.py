"""Deployments under faults: canaries, versions that fail, rollbacks, health set by hand; each one ends, and nothing loops.

tests/support/selection.py chooses the seeds. Replay one with `./run sim --seeds SEED --updates --log debug`, and add it to
FAILED when it is fixed.
"""

import functools

import pytest

from nomadpy.server.workloads.deployments import rollback
from nomadpy.simulator.scenario import run_seed
from tests.support import selection
from tests.support.simulation.seed_pool import run_seeds

FAILED: tuple[int, ...] = (12, 32, 162685, 674652)
SEEDS = selection.seeds(60 if selection.LONG else 1, failed=FAILED)


@pytest.mark.slow
@pytest.mark.seeded
def test_every_deployment_ends_and_a_rollback_lands_on_the_last_stable_version() -> None:
    verdicts = run_seeds(functools.partial(run_seed, updates=True), SEEDS)
    bad = [f"seed {v.seed}: {v.violation} (faults: {v.faults})" for v in verdicts if v.violation]
    assert not bad, "\n".join(bad)


def test_rollback_to_the_wrong_version_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Control: the invariant must fail with the rule disabled."""
    monkeypatch.setattr(
        rollback,
        "last_stable",
        lambda snapshot, d: snapshot.job_versions(d.namespace, d.job_id)[-1],
    )
    assert "is not the last stable one" in run_seed(5, trouble_s=15.0, updates=True).violation
