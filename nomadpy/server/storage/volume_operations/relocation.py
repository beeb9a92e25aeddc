"""Carry out the steps of an operation that relocates a set of volumes through a replica.

The steps have the names of those that use the backup repository, which released clients know:

    backup        copy the volumes to the target while they are in use    (move)
    create        create the empty volumes there                          (move, recover, restore)
    stop          stop their allocations                                  (move, restore)
    final-backup  copy the last changes                                   (move)
    restore       promote the replicas, then switch nodes in one entry    (move, recover, restore)
    cleanup       delete the source, or after a failure, undo the target  (move)

After a recovery or restore, the source's node sets its copy aside.
"""

import asyncio
import contextlib
from collections.abc import Sequence

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.commands import HostVolumeOperationsSet
from nomadpy.feature_state.volume_operations.volume_replicas import usable_replica
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_replica import ReplicaGeneration, VolumeReplica
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.storage.host_volumes.endpoints import create_on_node, delete_on_node
from nomadpy.server.storage.volume_operations import progress
from nomadpy.server.storage.volume_operations.progress import WaitingError
from nomadpy.server.storage.volume_operations.replica_calls import (
    act_on_replica,
    identity_of,
    new_transfer,
    run_transfer,
)
from nomadpy.server.storage.volume_operations.users import evaluations_of_users, stop_users
from nomadpy.state.tables.host_volumes import is_reachable

log = logs.get(__name__)

_TRANSFER_ATTEMPTS = 3
_RETRY_S = 3.0
_WARM_UP_ROUNDS = 4
_SHORT_ROUND_S = 5.0


class Relocation:
    """One attempt at the current step."""

    def __init__(self, core: Core, router: Router, members: Sequence[HostVolume]) -> None:
        self._core = core
        self._router = router
        self._members = members
        self._operation = _operation_of(members[0])
        self._source_id, self._target_id = members[0].node_id, self._operation.node_id

    async def step(self) -> HostVolumeOperationsSet:
        """Return the command that records the step. Raises WaitingError and NomadError."""
        operations = [_operation_of(member) for member in self._members]
        if len({operation.step for operation in operations}) > 1:
            # The source has returned with only some of the volumes, which canceled their recovery.
            error = max(operation.error for operation in operations)
            return HostVolumeOperationsSet(
                changes=[
                    progress.change(member, replace(operation, step="cleanup", error=error))
                    for member, operation in zip(self._members, operations, strict=True)
                ]
            )
        if self._operation.step == "cleanup":
            return await self._clean_up()
        self._check_nodes()
        generations: dict[str, ReplicaGeneration] = {}
        match self._operation.step:
            case "backup":
                await self._warm_up()
            case "create":
                generations = await self._create()
            case "stop":
                await stop_users(self._core, self._members)
            case "final-backup":
                generations = await self._copy(is_final=True)
            case _:
                return await self._promote()
        return HostVolumeOperationsSet(
            changes=[
                progress.succeeded(member, generation=generations.get(member.id))
                for member in self._members
            ]
        )

    def _check_nodes(self) -> None:
        """A recovery has nothing to fall back on, so it waits. Other operations fail, and the service resumes."""
        is_recovery = self._operation.kind == "recover"
        needs_source = not is_recovery and self._operation.step != "restore"
        for node_id in (self._target_id, self._source_id)[: 1 + needs_source]:
            node = self._core.snapshot().node(node_id)
            if node is None:
                raise InvalidRequestError(f"node {node_id[:8]} has left the cluster")
            if node.status == "ready":
                continue
            if is_recovery or node.status == "initializing":
                raise WaitingError(
                    f"node {node.name} is {node.status}; cancel the operation if it will not return"
                )
            raise InvalidRequestError(f"node {node.name} is {node.status}")

    async def _warm_up(self) -> None:
        """Each round sends what changed during the one before it, which shortens the final copy."""
        for _ in range(_WARM_UP_ROUNDS):
            started_s = self._core.clock.monotonic()
            await self._copy(is_final=False)
            if self._core.clock.monotonic() - started_s < _SHORT_ROUND_S:
                return

    async def _copy(self, *, is_final: bool) -> dict[str, ReplicaGeneration]:
        for attempt in range(1, _TRANSFER_ATTEMPTS + 1):
            transfer = replace(
                new_transfer(self._core, self._members, self._target_id),
                urgent=True,
                unused=is_final,
                warm_up=not is_final,
            )
            reply = await run_transfer(self._router, transfer, self._is_current)
            if not reply.error:
                break
            if reply.problem == "space" or attempt == _TRANSFER_ATTEMPTS:
                raise InvalidRequestError(reply.error)
            # An agent or server that restarts breaks the stream.
            await asyncio.sleep(_RETRY_S)
        return reply.generations

    def _is_current(self) -> bool:
        snapshot, first = self._core.snapshot(), self._members[0]
        volume = snapshot.host_volume(first.namespace, first.id)
        with contextlib.suppress(WaitingError, NomadError):
            self._check_nodes()
            return volume is not None and volume.operation == self._operation
        return False

    async def _create(self) -> dict[str, ReplicaGeneration]:
        """Return the generations to use instead of the planned ones, if a transfer has finished since the plan."""
        newer = {}
        for member in self._members:
            if planned := _operation_of(member).generation:
                stored = await act_on_replica(
                    self._router, self._target_id, identity_of(member), "fence"
                )
                if all(generation.id != planned.id for generation in stored):
                    if not stored or self._operation.kind != "recover":
                        raise InvalidRequestError(
                            f'the node no longer has generation {planned.id[:8]} of volume "{member.name}"'
                        )
                    newer[member.id] = stored[-1]
            await self._create_on_target(member, self._operation.start_time)
        if 0 < len(newer) < len(self._members):
            raise InvalidRequestError("the replicas changed after they were chosen; try again")
        return newer

    async def _create_on_target(self, member: HostVolume, arrival_time: int = 0) -> HostVolume:
        target = replace(member, node_id=self._target_id)
        return await create_on_node(self._router, target, arrival_time)

    async def _promote(self) -> HostVolumeOperationsSet:
        node = self._core.snapshot().node(self._target_id)
        assert node is not None
        changes = []
        for member in self._members:
            generation = _operation_of(member).generation
            await act_on_replica(self._router, node.id, identity_of(member), "promote", generation)
            # The volume exists, so this only returns its path and size.
            target = await self._create_on_target(member)
            changes.append(
                replace(
                    progress.succeeded(member),
                    node_pool=node.node_pool,
                    host_path=target.host_path,
                    capacity_bytes=target.capacity_bytes,
                )
            )
        return HostVolumeOperationsSet(
            changes=changes,
            # The older generations stay until another node has a replica.
            replicas=[self._record(member, None) for member in self._members],
            evaluations=evaluations_of_users(self._core, self._members),
        )

    async def _clean_up(self) -> HostVolumeOperationsSet:
        """The operation's node is the source after a switch, and the target after a failure."""
        snapshot, operation = self._core.snapshot(), self._operation
        node, first = snapshot.node(operation.node_id), self._members[0]
        if node is None or node.status != "ready":
            is_lost = operation.kind == "recover" and not is_reachable(
                snapshot.node(first.node_id), first
            )
            if node is not None and (is_lost or node.status == "initializing"):
                raise WaitingError(
                    f"node {node.name} is {node.status}; cancel the operation if it will not return"
                )
            # Waiting would hold up replication and backups. If the node returns, it sets its copy aside.
            raise InvalidRequestError("that node is down")
        replicas = []
        for member in self._members:
            if operation.error:
                await act_on_replica(self._router, node.id, identity_of(member), "withdraw")
            elif member.is_replicated:
                replicas += await self._demote(member)
            arrival_time = operation.start_time if operation.error else 0
            await delete_on_node(self._router, replace(member, node_id=node.id), arrival_time)
        changes = [progress.succeeded(member) for member in self._members]
        return HostVolumeOperationsSet(changes=changes, replicas=replicas)

    async def _demote(self, member: HostVolume) -> list[VolumeReplica]:
        """Keep the source's files as the replica, so that the volume is never down to one copy."""
        if usable_replica(self._core.snapshot(), member):
            return []
        operation = _operation_of(member)
        try:
            stored = await act_on_replica(
                self._router, operation.node_id, identity_of(member), "demote", operation.generation
            )
        except InvalidRequestError as error:
            log.warning(
                "failed to keep moved volume as a replica", volume_id=member.id, error=error.message
            )
            return []
        return [self._record(member, generation) for generation in stored[-1:]]

    def _record(self, member: HostVolume, generation: ReplicaGeneration | None) -> VolumeReplica:
        return VolumeReplica(
            namespace=member.namespace,
            volume_id=member.id,
            node_id=self._operation.node_id,
            generation=generation,
        )


def _operation_of(volume: HostVolume) -> VolumeOperation:
    assert volume.operation is not None
    return volume.operation
