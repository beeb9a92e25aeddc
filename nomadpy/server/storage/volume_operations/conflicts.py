"""Tell a node which copies of its volume exist, and resolve the conflicts that it then reports."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.volume_replicas import replicas_of, usable_replica
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_conflict import (
    AcceptRequest,
    ConflictedVolume,
    CopiesReply,
    CopiesRequest,
    StoredCopy,
    VolumeConflict,
    conflict_of,
)
from nomadpy.models.nodes.volume_replica import ReplicaGeneration
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import client, host_volumes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.storage.host_volumes.endpoints import NODE_TIMEOUT_S
from nomadpy.server.storage.host_volumes.rules import check_idle
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_operations import progress
from nomadpy.server.storage.volume_operations.epochs import catch_up_epochs
from nomadpy.server.storage.volume_operations.lookup import VolumeLookup
from nomadpy.server.storage.volume_operations.planner import Planner
from nomadpy.server.storage.volume_operations.replica_calls import act_on_replica, identity_of
from nomadpy.state.tables import restore_mode

log = logs.get(__name__)

_LIST_TIMEOUT_S = 4.0

_Conflicts = Sequence[tuple[HostVolume, VolumeConflict]]


class VolumeConflictEndpoints:
    """RPC handlers. A resolution covers all of the volumes that are used together."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._router = services.router
        self._volumes = VolumeLookup(services)
        self._planner = Planner(services)
        services.router.register(host_volumes.NEWEST_COPIES, self._newest_copies)
        services.router.register(host_volumes.LIST_CONFLICTS, self._list_conflicts)
        services.router.register(host_volumes.RESOLVE, self._resolve)

    async def _newest_copies(self, _: CallContext, request: CopiesRequest) -> CopiesReply:
        snapshot = self._core.snapshot()
        known_node(snapshot, request.node_id, request.secret_id)
        volume = snapshot.host_volume(request.namespace, request.volume_id)
        if volume is None or volume.node_id != request.node_id:
            return CopiesReply()
        # A rehearsal reads the backups that the real cluster keeps writing.
        if restore_mode.is_isolated(snapshot):
            return CopiesReply()
        generations = await self._generations(volume, request.target_node_id)
        return CopiesReply(
            is_tracked=True,
            replicas=tuple(
                StoredCopy(kind="replica", id=each.id, time=each.time) for each in generations
            ),
            last_backup_time=volume.last_backup_time,
            is_only_server=len(self._core.raft.peers()) == 1,
        )

    async def _generations(self, volume: HostVolume, target_id: str) -> list[ReplicaGeneration]:
        """Query the nodes too, because the records lag behind them, and go back in time with an only server."""
        snapshot = self._core.snapshot()
        rows = replicas_of(snapshot, volume.id)
        generations = [row.generation for row in rows if row.generation]
        operation = volume.operation
        if operation and operation.generation and operation.step == "cleanup":
            # The source of a move is about to become a replica.
            generations.append(operation.generation)
        identity = identity_of(volume)
        if target_id:
            generations += await act_on_replica(self._router, target_id, identity, "list")
        for node in (snapshot.node(row.node_id) for row in rows if row.node_id != target_id):
            if node is None or node.status != "ready":
                continue
            try:
                async with asyncio.timeout(_LIST_TIMEOUT_S):
                    generations += await act_on_replica(self._router, node.id, identity, "list")
            except (NomadError, TimeoutError) as error:
                log.debug("failed to list a replica", node=node.name, error=str(error))
        return generations

    async def _list_conflicts(self, _: CallContext, request: calls.Read) -> Answer:
        await self._volumes.catch_up(request)
        rows = [
            ConflictedVolume(id=volume.id, name=volume.name, conflict=conflict)
            for volume, conflict in self._conflicts(self._volumes.find(request))
        ]
        return written(rows, self._core.snapshot().index)

    async def _resolve(self, _: CallContext, request: calls.Write) -> Answer:
        """Return the operations that were started, by volume ID."""
        conflicts = self._conflicts(self._volumes.reachable(request))
        keep = request.flags.get("keep", "")
        if keep not in ("newer", "current"):
            raise InvalidRequestError('keep must be "newer" or "current"')
        if not conflicts:
            raise ConflictError("the volume has no conflict")
        for volume, _conflict in conflicts:
            check_idle(volume)
        if keep == "newer":
            return await self._keep_newer(conflicts, request)
        for volume, conflict in conflicts:
            await self._keep_current(volume, conflict)
        return written({}, self._core.snapshot().index)

    def _conflicts(self, volume: HostVolume) -> _Conflicts:
        snapshot = self._core.snapshot()
        node = snapshot.node(volume.node_id)
        members = VolumeSets(snapshot).of(volume)
        return [(member, found) for member in members if (found := conflict_of(node, member.id))]

    async def _keep_current(self, volume: HostVolume, conflict: VolumeConflict) -> None:
        replica = usable_replica(self._core.snapshot(), volume)
        if conflict.newer is not None and replica is not None:
            await act_on_replica(self._router, replica.node_id, identity_of(volume), "set-aside")
        request = AcceptRequest(node_id=volume.node_id, volume_id=volume.id)
        await self._router.call(client.ACCEPT_VOLUME, request, timeout_s=NODE_TIMEOUT_S)

    async def _keep_newer(self, conflicts: _Conflicts, request: calls.Write) -> Answer:
        copies = [(volume, conflict.newer) for volume, conflict in conflicts if conflict.newer]
        if len(copies) < len(conflicts):
            raise ConflictError(
                "the newer data is in the volume's original directory; put that back, which ends the conflict"
            )
        new_id = self._core.entropy.uuid
        if replicated := [volume for volume, copy in copies if copy.kind == "replica"]:
            plan = await self._planner.restore(replace(request, id=replicated[0].id, flags={}))
            await catch_up_epochs(self._core, self._router, plan.members, plan.summary.node_id)
            operation = VolumeOperation(id=new_id(), kind="restore", step="create")
            changes = plan.start(operation).changes
        else:
            changes = [
                progress.change(
                    volume,
                    VolumeOperation(id=new_id(), kind="restore", step="stop", backup_id=copy.id),
                )
                for volume, copy in copies
            ]
        applied = await self._core.propose(progress.as_command(changes))
        return written({change.id: change.after for change in changes}, applied.index)
