"""Followers plan for a crowded cluster under faults. Replay a seed with `./run sim --seeds SEED --crowded --planners`."""

import pytest

from nomadpy.runtime.metrics import Registry
from nomadpy.simulator.cluster import SimServer
from nomadpy.simulator.scenario import run_seed
from tests.support.metric_totals import total


def held(seed: int, fault_s: float) -> list[Registry]:
    """Run a seed whose invariants must hold; returns the metrics of every server process."""
    registries: list[Registry] = []

    def wire(server: SimServer) -> None:
        assert server.process is not None
        registries.append(server.process.server.core.metrics)

    verdict = run_seed(seed, trouble_s=fault_s, crowded=True, planners=True, wire=wire)
    assert verdict.violation == "", f"seed {seed}"
    assert verdict.faults
    return registries


def test_followers_plan_under_faults_and_all_invariants_hold() -> None:
    assert sum(total(registry, "plan_submitted", "follower") for registry in held(2, 15.0)) > 5


@pytest.mark.long
def test_invariants_hold_through_conflicts_and_followers_lost_during_a_pass() -> None:
    registries = [registry for seed in range(1, 9) for registry in held(seed, 45.0)]
    assert sum(total(registry, "plan_conflicts", "follower") for registry in registries) > 0
    assert sum(total(registry, "worker_taken_back") for registry in registries) > 0
