"""HostVolume.Replication and SetReplication: read and change how a volume is replicated."""

from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERT_CHANNELS
from nomadpy.models import calls
from nomadpy.models.calls.volume_replicas import ReplicationWrite
from nomadpy.models.cluster.alerts import RUNS_CHANNEL
from nomadpy.models.envelope import ALL_NAMESPACES, Answer
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_replica import ReplicationStatus
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import host_volumes
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import truth
from nomadpy.server.storage.host_volumes.databases import database_of
from nomadpy.server.storage.host_volumes.rules import check_replication
from nomadpy.server.storage.host_volumes.sets import VolumeSets, policy_change
from nomadpy.server.storage.volume_operations.lookup import VolumeLookup
from nomadpy.server.storage.volume_operations.replica_calls import act_on_replica, identity_of
from nomadpy.server.storage.volume_replicas.status import status_of
from nomadpy.state.engine.table import values


class ReplicationEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._keyring = services.keyring
        self._router = services.router
        self._volumes = VolumeLookup(services)
        services.router.register(host_volumes.GET_REPLICATION, self.get)
        services.router.register(host_volumes.SET_REPLICATION, self.set_policy)

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """Return the status. With the `generations` flag, also query the replica's node."""
        await self._volumes.catch_up(request)
        volume = self._volumes.find(request)
        status = self._status(volume)
        if status.node_id and truth(request.flags, "generations"):
            stored = await act_on_replica(self._router, status.node_id, identity_of(volume), "list")
            status = replace(status, generations=tuple(stored))
        return written(status, self._core.snapshot().index)

    async def set_policy(self, _: CallContext, request: ReplicationWrite) -> Answer:
        """Store a policy, which also starts a copy, and return the status."""
        snapshot, volume = self._core.snapshot(), self._volumes.find(request)
        check_replication(volume, request.policy)
        if request.policy.enabled and (database := database_of(self._keyring, snapshot, volume)):
            raise InvalidRequestError(
                f'the database "{database.name}" replicates its own data; to add a member, use `nomadpy postgres update`'
            )
        applied = await self._core.propose(policy_change(snapshot, volume, request.policy))
        return written(self._status(self._volumes.find(request)), applied.index)

    def _status(self, volume: HostVolume) -> ReplicationStatus:
        snapshot = self._core.snapshot()
        scopes = {
            channel.namespace
            for channel in values(snapshot.rows(ALERT_CHANNELS))
            if channel.type != RUNS_CHANNEL
        }
        return replace(
            status_of(snapshot, VolumeSets(snapshot).of(volume), self._core.clock.now_ns()),
            has_alert_channel=bool(scopes & {volume.namespace, ALL_NAMESPACES}),
        )
