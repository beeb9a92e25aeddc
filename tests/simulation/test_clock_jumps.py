"""Servers whose clocks jump recover, and builds without the repairs do not."""

import pytest

from nomadpy.simulator.clock_jumps import run_clock_seed
from tests.support import selection

pytestmark = pytest.mark.slow


def test_a_server_recovers_once_its_clock_is_right():
    assert run_clock_seed(1, servers=1).violation == ""


@pytest.mark.long
@pytest.mark.parametrize("seed", selection.seeds(10))
def test_the_cluster_recovers_once_its_clocks_are_right(seed):
    assert run_clock_seed(seed).violation == ""


@pytest.mark.rotating(2)
@pytest.mark.parametrize(
    ("target", "broken", "violation"),
    [
        ("feature_state.registry.SCHEMA.time_rules", {}, "the schedule has stopped"),
        ("runtime.event_loop.clock_jumps.TRUSTED_AFTER_S", 0, "a preview was deleted"),
    ],
)
def test_a_build_without_a_repair_fails(monkeypatch, target, broken, violation):
    monkeypatch.setattr(f"nomadpy.{target}", broken)
    assert violation in run_clock_seed(1, servers=1).violation
