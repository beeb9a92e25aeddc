"""CSI volumes under faults, on virtual time. Replay a failure with `./run sim --csi --seeds SEED --log debug`."""

import pytest
from msgspec.structs import replace

from nomadpy.server.storage.csi import decide, views
from nomadpy.simulator.csi.scenario import run_csi_seed
from tests.support import selection


@pytest.mark.slow
@pytest.mark.seeded
@pytest.mark.parametrize("seed", selection.seeds(100 if selection.LONG else 1))
def test_no_volume_has_two_writers_and_every_wait_has_a_reason(seed):
    verdict = run_csi_seed(seed, trouble_s=60.0 if selection.LONG else 20.0)
    assert not verdict.violation, verdict.faults


def first_violation():
    return next(filter(None, (run_csi_seed(seed).violation for seed in range(1, 9))), "")


@pytest.mark.long
def test_a_build_that_releases_a_lost_node_without_detaching_it_is_caught(monkeypatch):
    correct = decide.decide

    def broken(snapshot, row):
        node = snapshot.node(row.node_id)
        if row.state != "waiting" and node is not None and node.status == "down":
            return decide.Step(action="write", row=decide.detached(replace(row, claims=())))
        return correct(snapshot, row)

    monkeypatch.setattr(decide, "decide", broken)
    violation = first_violation()
    assert "is attached to [" in violation or "two writers" in violation


@pytest.mark.long
def test_a_build_that_waits_without_a_reason_is_caught(monkeypatch):
    def broken(snapshot, row):
        step = decide.decide(snapshot, row)
        return replace(step, reason="") if step.action == "wait" else step

    monkeypatch.setattr(views, "decide", broken)
    assert "waits without a reason" in first_violation()
