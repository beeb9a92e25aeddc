"""The wait for a volume's copy."""

from unittest.mock import Mock

from nomadpy.api_client import volume_replicas
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring import retrying_reads
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.volume_replica import ReplicationStatus


def test_the_wait_for_a_copy_survives_an_agent_restart(monkeypatch):
    monkeypatch.setattr(retrying_reads, "_PAUSE_S", 0)
    responses = [CliError("connection refused", unreachable=True), {"State": "current", "Time": 2}]
    client = Mock(**{"get.side_effect": responses})
    before = ReplicationStatus(state="current", time=1)
    assert volume_replicas.wait_for_copy(client, HostVolumeStub(), before).time == 2
