"""A volume's epoch fences off the writes that were decided before it changed."""

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.commands import VolumeReplicasWrite
from nomadpy.feature_state.volume_operations.volume_replicas import replica_on
from nomadpy.models.nodes.volume_replica import VolumeReplica
from nomadpy.runtime.errors import ConflictError
from tests.fsm.test_fsm_host_volumes import with_volume


@pytest.fixture
def m():
    return with_volume(log_format=14)


def epoch(m):
    return m.state.host_volume("default", "v1").epoch


def replica(m, **fields):
    return VolumeReplica(
        namespace="default", volume_id="v1", node_id="n2", epoch=epoch(m), **fields
    )


def test_the_epoch_passes_one_that_a_node_has_seen_and_never_goes_back(m):
    m.run(VolumeReplicasWrite(epochs=[("default", "v1", 1000)]))
    assert epoch(m) == 1001
    for seen in (5, 1001):
        m.run(VolumeReplicasWrite(epochs=[("default", "v1", seen)]))
        assert epoch(m) == 1001


def test_a_write_must_carry_the_current_epoch_and_match_the_record(m):
    def is_rejected(**changes):
        return isinstance(m.apply_rejected(VolumeReplicasWrite(**changes)), ConflictError)

    first = replica(m)
    assert is_rejected(updated=[first])
    m.run(VolumeReplicasWrite(added=[first]))
    assert epoch(m) > first.epoch
    assert is_rejected(updated=[first])
    assert is_rejected(added=[replica(m)])
    m.run(VolumeReplicasWrite(updated=[replica(m, retired=True)]))
    assert is_rejected(updated=[replica(m)])


def test_a_record_is_deleted_only_if_it_has_not_changed(m):
    row = replica(m)
    m.run(VolumeReplicasWrite(added=[row]))
    m.run(VolumeReplicasWrite(deleted=[replace(row, failures=1)]))
    assert replica_on(m.state, "v1", "n2") == row
    m.run(VolumeReplicasWrite(deleted=[row]))
    assert replica_on(m.state, "v1", "n2") is None
