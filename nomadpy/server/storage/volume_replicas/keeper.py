"""Start the copies that are due, delete surplus replicas, and fail volumes over.

Nothing is remembered across terms. A new leader starts an interrupted transfer again, and the nodes resume it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.commands import VolumeReplicasWrite
from nomadpy.feature_state.volume_operations.volume_replicas import VOLUME_REPLICAS, replica_on
from nomadpy.fsm.commands import AllocTransition, Command
from nomadpy.models.calls.volume_replicas import ReplicatedVolume, ReplicaTransferReply
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_replica import (
    HELD_ATTRIBUTE,
    VolumeReplica,
    replicas_held,
)
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.host_volumes.rules import replica_problem
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_operations.epochs import catch_up_epochs
from nomadpy.server.storage.volume_operations.relocation_plans import RelocationPlan
from nomadpy.server.storage.volume_operations.replica_calls import (
    act_on_replica,
    identity_of,
    new_transfer,
    run_transfer,
)
from nomadpy.server.storage.volume_replicas import failover, placement, schedule
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values
from nomadpy.state.schema import HOST_VOLUMES, LEASES, NODES

log = logs.get(__name__)

_MIN_SWEEP_S, _MAX_SWEEP_S = 0.5, 5.0
_RETRY_S = 5.0
_REPORT_S = 10.0
"""How long a node may take to report a change to its replicas."""


class _Work(NamedTuple):
    """Work starts only when no other work has any of its keys."""

    keys: frozenset[str]
    run: Callable[[], Awaitable[object]]


class ReplicaKeeper(Duty):
    """Sweeps the volumes while any of them is replicated."""

    name = "volume-replicas"
    tables = (HOST_VOLUMES.name, VOLUME_REPLICAS.name, LEASES.name, NODES.name)

    def __init__(self, core: Core, router: Router) -> None:
        self._core = core
        self._router = router
        self._busy: set[str] = set()
        self._wake = asyncio.Event()

    def changed(self, changes: ChangeSet) -> None:
        """Sweep soon, unless the entry only changed nodes that store no replicas."""
        for change in changes.changes:
            if change.table == NODES.name:
                if change.after and HELD_ATTRIBUTE in (change.after.attributes or ()):
                    self._wake.set()
            elif change.table in self.tables:
                self._wake.set()

    async def run(self) -> None:
        """Work until canceled."""
        self._busy = set()
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                snapshot = self._core.snapshot()
                for work in self._sweep(snapshot):
                    if self._busy.isdisjoint(work.keys):
                        self._busy |= work.keys
                        group.create_task(self._do(work), name=f"replica {min(work.keys)}")
                is_in_use = len(snapshot.rows(VOLUME_REPLICAS)) or any(
                    volume.is_replicated for volume in snapshot.host_volumes()
                )
                await wait_at_most(self._wake, _MAX_SWEEP_S if is_in_use else None)
                await asyncio.sleep(_MIN_SWEEP_S)

    @counted
    async def _do(self, work: _Work) -> None:
        try:
            await work.run()
        except NomadError as error:
            # A conflict only means that the volume changed after the sweep.
            if error.code != "conflict":
                log.warning(
                    "failed to update volume replica", id=min(work.keys), error=error.message
                )
            await asyncio.sleep(_MIN_SWEEP_S if error.code == "conflict" else _RETRY_S)
        finally:
            self._busy -= work.keys
            self._wake.set()

    def _sweep(self, snapshot: Snapshot) -> Iterator[_Work]:
        sets, fenced = VolumeSets(snapshot), []
        yield from self._records(snapshot)
        for members in sets.replicated():
            if failover.max_age_of(members):
                fenced += (whole := sets.of(members[0]))
                yield from self._failover(snapshot, whole)
            if all(placement.is_intact(snapshot, member) for member in members):
                yield from self._replication(snapshot, members, sets)
        if transitions := failover.fence_changes(snapshot, fenced):
            yield self._proposal(
                ["fences"], AllocTransition(transitions=transitions, evaluations=[])
            )

    def _replication(
        self, snapshot: Snapshot, members: Sequence[HostVolume], sets: VolumeSets
    ) -> Iterator[_Work]:
        now_ns, ids = self._core.clock.now_ns(), [member.id for member in members]
        if schedule.is_too_new(members, now_ns) or replica_problem(
            snapshot.node(members[0].node_id)
        ):
            return
        target = placement.choose_node(snapshot, members, now_ns, sets)
        if target is None or target.status != "ready":
            return
        rows = [row for volume_id in ids if (row := replica_on(snapshot, volume_id, target.id))]
        if len(rows) < len(members):
            missing = [
                member for member in members if not replica_on(snapshot, member.id, target.id)
            ]
            added = [_new_record(member, target.id) for member in missing]
            yield self._proposal(ids, VolumeReplicasWrite(added=added))
            return
        for member in members:
            yield from self._retirement(snapshot, member, target.id)
        if schedule.is_due(members, rows, now_ns):
            yield _Work(frozenset(ids), partial(self._copy, members, rows))

    def _retirement(
        self, snapshot: Snapshot, volume: HostVolume, target_id: str
    ) -> Iterator[_Work]:
        if rows := placement.surplus(snapshot, volume, target_id):
            retired = [replace(row, retired=True, epoch=volume.epoch) for row in rows]
            yield self._proposal([volume.id], VolumeReplicasWrite(updated=retired))

    def _failover(self, snapshot: Snapshot, members: Sequence[HostVolume]) -> Iterator[_Work]:
        if not failover.is_node_lost(snapshot, members[0]):
            return
        plan = failover.plan_failover(snapshot, members, self._core.clock.now_ns())
        if isinstance(plan, RelocationPlan):
            operation = VolumeOperation(
                id=self._core.entropy.uuid(), kind="recover", step="create", automatic=True
            )
            yield self._proposal([f"{members[0].id}/failover"], plan.start(operation))

    def _records(self, snapshot: Snapshot) -> Iterator[_Work]:
        """Make the records and the nodes agree."""
        volumes = {volume.id: volume for volume in snapshot.host_volumes()}
        for row in values(snapshot.rows(VOLUME_REPLICAS)):
            node, volume = snapshot.node(row.node_id), volumes.get(row.volume_id)
            key = f"{row.volume_id}/{row.node_id}"
            if node is None:
                yield self._proposal([key], VolumeReplicasWrite(deleted=[row]))
            elif node.status != "ready" or (volume and volume.is_being_replaced):
                continue
            elif row.retired:
                yield _Work(frozenset([key]), partial(self._delete, row))
            elif volume and row.generation and row.volume_id not in replicas_held(node):
                yield _Work(frozenset([key]), partial(self._verify, volume, row))
            elif volume and not volume.is_replicated:
                yield from self._retirement(snapshot, volume, "")
        for node in snapshot.nodes():
            for volume_id in sorted(replicas_held(node)) if node.status == "ready" else ():
                volume = volumes.get(volume_id)
                if not (
                    replica_on(snapshot, volume_id, node.id)
                    or (volume and volume.is_being_replaced)
                ):
                    keys = frozenset([f"{volume_id}/{node.id}"])
                    yield _Work(keys, partial(self._adopt, node.id, volume_id, volume))

    def _proposal(self, keys: Sequence[str], command: Command) -> _Work:
        return _Work(frozenset(keys), partial(self._core.propose, command))

    async def _copy(self, members: Sequence[HostVolume], rows: Sequence[VolumeReplica]) -> None:
        core, started_ns = self._core, self._core.clock.now_ns()
        transfer = replace(
            new_transfer(core, members, rows[0].node_id), pause_limit_s=schedule.pause_limit_s(rows)
        )

        def is_wanted() -> bool:
            snapshot = core.snapshot()
            target = snapshot.node(transfer.target_node_id)
            return (
                target is not None
                and target.status == "ready"
                and all(
                    (latest := snapshot.host_volume(member.namespace, member.id))
                    and latest.epoch == member.epoch
                    and placement.is_intact(snapshot, latest)
                    for member in members
                )
            )

        try:
            reply = await run_transfer(self._router, transfer, is_wanted)
        except NomadError as error:
            if not is_wanted():
                return
            reply = ReplicaTransferReply(done=True, error=error.message, problem="other")
        await core.propose(
            VolumeReplicasWrite(updated=schedule.after_attempt(rows, transfer, reply, started_ns))
        )
        if reply.error:
            log.warning("failed to replicate volume", volume_id=members[0].id, error=reply.error)
            core.metrics.count("nomad.nomad.host_volume.replication_failed")
        if reply.problem == "other":
            for node_id in (transfer.source_node_id, transfer.target_node_id):
                await catch_up_epochs(core, self._router, members, node_id)

    async def _delete(self, row: VolumeReplica) -> None:
        """Delete a retired replica, unless the copies that made it surplus have become unavailable since then."""
        snapshot = self._core.snapshot()
        volume = snapshot.host_volume(row.namespace, row.volume_id)
        if volume is None or placement.is_intact(snapshot, volume):
            identity = ReplicatedVolume(
                id=row.volume_id, namespace=row.namespace, name="", epoch=row.epoch
            )
            await act_on_replica(self._router, row.node_id, identity, "delete")
            await asyncio.sleep(_REPORT_S)
        # Whatever the node still reports after this is adopted again.
        await self._core.propose(VolumeReplicasWrite(deleted=[row]))

    async def _verify(self, volume: HostVolume, row: VolumeReplica) -> None:
        """Stop counting on a replica that its node no longer has."""
        if not await act_on_replica(self._router, row.node_id, identity_of(volume), "list"):
            await self._core.propose(VolumeReplicasWrite(deleted=[row]))
        await asyncio.sleep(_REPORT_S)

    async def _adopt(self, node_id: str, volume_id: str, volume: HostVolume | None) -> None:
        """A replica without a record, as after a snapshot restore, may be the only copy that is left."""
        if volume is None:
            unknown = ReplicatedVolume(id=volume_id, namespace="", name="")
            await act_on_replica(self._router, node_id, unknown, "set-aside")
            await asyncio.sleep(_REPORT_S)
            return
        stored = await act_on_replica(self._router, node_id, identity_of(volume), "list")
        row = replace(_new_record(volume, node_id), generation=stored[-1] if stored else None)
        await self._core.propose(VolumeReplicasWrite(added=[row]))


def _new_record(volume: HostVolume, node_id: str) -> VolumeReplica:
    return VolumeReplica(
        namespace=volume.namespace, volume_id=volume.id, node_id=node_id, epoch=volume.epoch
    )
