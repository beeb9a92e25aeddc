"""Hosts that are rolled back, cloned and migrated. Replay a failure with `./run sim --disks --seeds SEED --log debug`."""

import pytest

from nomadpy.raft.disk_rollback import RollbackGuard
from nomadpy.server.cluster.nodes import identity_claims
from nomadpy.server.kernel.members import Members
from nomadpy.simulator.disk_copies import run_disk_seed
from tests.support import selection

pytestmark = pytest.mark.slow


@pytest.mark.seeded
@pytest.mark.parametrize("servers", [2, 3, 5] if selection.LONG else [2, 3])
@pytest.mark.parametrize("seed", selection.seeds(15 if selection.LONG else 1))
def test_no_write_is_lost_and_no_copy_takes_part(seed, servers):
    verdict = run_disk_seed(seed, servers=servers)
    assert not verdict.violation, verdict.faults


@pytest.mark.parametrize(
    ("owner", "guard", "symptoms"),
    [
        (RollbackGuard, "detect", ("were lost", "changed other things")),
        (Members, "_may_be_copy", ("took part in Raft",)),
        (identity_claims, "are_different", ("took over", "allowed to start")),
    ],
)
def test_a_build_without_a_guard_is_caught(owner, guard, symptoms, monkeypatch):
    monkeypatch.setattr(owner, guard, lambda *_: False)
    violations = (run_disk_seed(seed).violation for seed in range(1, 6))
    assert any(symptom in violation for violation in violations for symptom in symptoms)
