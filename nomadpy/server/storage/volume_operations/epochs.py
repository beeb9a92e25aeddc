"""Bring a volume's epoch up to date after the log itself went back, as when an only server is rolled back."""

from collections.abc import Sequence

from nomadpy.feature_state.volume_operations.commands import VolumeReplicasWrite
from nomadpy.models.calls.volume_replicas import ReplicaRequest
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.rpc.methods import client
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.storage.volume_operations.replica_calls import TIMEOUT_S, identity_of

_MAX_EPOCH = 1 << 53


async def catch_up_epochs(
    core: Core, router: Router, volumes: Sequence[HostVolume], node_id: str
) -> None:
    """Adopt the epochs that a node has seen, because it rejects every request with a lower one. Raises NomadError."""
    for volume in volumes:
        request = ReplicaRequest(node_id=node_id, volume=identity_of(volume), action="list")
        reply = await router.call(client.REPLICA, request, timeout_s=TIMEOUT_S)
        if volume.epoch < reply.epoch < _MAX_EPOCH:
            await core.propose(
                VolumeReplicasWrite(epochs=[(volume.namespace, volume.id, reply.epoch)])
            )
