"""One writer per fenced volume. Replay a failure with `./run sim --fencing --seeds SEED --log debug`."""

import pytest

from nomadpy.server.workloads.fencing import rules
from nomadpy.simulator.csi.fencing import run_fencing_seed
from nomadpy.simulator.real_agents.watchdogs import SimWatchdogs
from tests.support import selection

pytestmark = pytest.mark.slow


@pytest.mark.seeded
@pytest.mark.parametrize("seed", selection.seeds(40 if selection.LONG else 1))
def test_a_fenced_volume_has_one_writer(seed):
    verdict = run_fencing_seed(seed, trouble_s=150.0 if selection.LONG else 60.0)
    assert not verdict.violation, verdict.faults


@pytest.mark.long
@pytest.mark.parametrize(
    "bug",
    [
        pytest.param((SimWatchdogs, "_poll", lambda *_: None), id="no watchdog"),
        pytest.param((rules, "expiry_wait_s", lambda _: 5.0), id="servers do not wait"),
    ],
)
def test_a_build_without_the_fence_is_caught(bug, monkeypatch):
    monkeypatch.setattr(*bug)
    assert any("two writers" in run_fencing_seed(seed).violation for seed in range(1, 13))
