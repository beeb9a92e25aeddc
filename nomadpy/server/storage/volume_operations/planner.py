"""Work out what a requested move, recovery or restore would do, from the copies that nodes have."""

import asyncio

from msgspec.structs import replace

from nomadpy.backups.selection import why_skipped
from nomadpy.feature_state.volume_operations.volume_replicas import usable_replica
from nomadpy.models import calls
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import COPY_SOURCE, VolumePlan
from nomadpy.rpc.dispatch import CallContext
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError, NotFoundError
from nomadpy.scheduler.placement.feasibility import failed_constraint
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.storage.host_volumes.databases import database_of
from nomadpy.server.storage.host_volumes.rules import (
    can_copy_directly,
)
from nomadpy.server.storage.host_volumes.sets import VolumeSets
from nomadpy.server.storage.volume_operations import recovery, relocation_plans
from nomadpy.server.storage.volume_operations.lookup import VolumeLookup
from nomadpy.server.storage.volume_operations.progress import restore_time
from nomadpy.server.storage.volume_operations.recovery import BackupChoice
from nomadpy.server.storage.volume_operations.relocation_plans import RelocationPlan
from nomadpy.server.storage.volume_operations.replica_calls import act_on_replica, identity_of
from nomadpy.server.storage.volume_operations.targets import Obstacles, choose_target, consumers
from nomadpy.state.tables.host_volumes import is_reachable

_COMPARE_TIMEOUT_S = 8.0
"""An unreachable repository must not hold up a recovery from a replica."""


class Planner:
    """Changes nothing. Methods raise NomadError."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._keyring = services.keyring
        self._router = services.router
        self._volumes = VolumeLookup(services)

    def move(self, request: calls.Read | calls.Write) -> RelocationPlan:
        """The plan has no members if the move needs the backup repository."""
        snapshot, volume = self._core.snapshot(), self._volumes.to_move(request)
        target = choose_target(snapshot, volume, request.flags.get("node_id", ""))
        if can_copy_directly(snapshot, volume.id, volume.node_id, target):
            return relocation_plans.plan_move(snapshot, volume, target)
        return RelocationPlan(self._plan(self._volumes.to_back_up(request), request), (), {})

    async def restore(self, request: calls.Read | calls.Write) -> RelocationPlan:
        """Plan the return to the generation in the `replica` flag."""
        volume = self._volumes.reachable(request)
        return await self._promotion(VolumeSets(self._core.snapshot()).of(volume), request)

    async def recovery(
        self, context: CallContext, request: calls.Read | calls.Write
    ) -> RelocationPlan:
        """Use the requested copy, or else the newer of the replica and the last backup."""
        if request.flags.get("backup") and request.flags.get("replica"):
            raise InvalidRequestError("specify either a backup or a replica")
        snapshot, volume = self._core.snapshot(), self._volumes.find(request)
        recovery.check_recoverable(snapshot, volume)
        plan, notes = None, []
        may_have_replica = volume.is_replicated or usable_replica(snapshot, volume)
        if request.flags.get("replica") or (may_have_replica and not request.flags.get("backup")):
            node = snapshot.node(volume.node_id)
            lost = [
                other for other in VolumeSets(snapshot).of(volume) if not is_reachable(node, other)
            ]
            try:
                plan = await self._promotion(lost, request)
            except NotFoundError as error:
                if request.flags.get("replica"):
                    raise
                notes.append(error.message)
        if plan is None:
            plan = await self._from_backup(context, request, notes)
        elif volume.last_backup_time and not request.flags.get("replica"):
            plan = await self._or_newer_backup(context, request, plan)
        return self._with_risks(volume, plan)

    async def _promotion(
        self, members: list[HostVolume], request: calls.Read | calls.Write
    ) -> RelocationPlan:
        """Query the replica's node, which may have a newer generation than the servers know of."""
        snapshot = self._core.snapshot()
        replica = usable_replica(snapshot, members[0])
        if replica is None or (node := snapshot.node(replica.node_id)) is None:
            raise NotFoundError("no node that is up has a replica of the volume")
        if request.flags.get("node_id", "") not in ("", node.id):
            raise NotFoundError(
                f"the volume's replica is on node {node.name}; to use it, omit the node, and move the volume afterward"
            )
        try:
            stored = [
                (member, await act_on_replica(self._router, node.id, identity_of(member), "list"))
                for member in members
            ]
        except NotFoundError as error:
            # The node may only be restarting, and an older backup would lose more writes.
            raise ConflictError(
                f"node {node.name}, which stores the replica, is not responding ({error.message}). "
                "Try again once it is back or marked down",
                status=503,
            ) from error
        prefix = request.flags.get("replica", "")[:64]
        return relocation_plans.plan_promotion(
            snapshot, stored, node, prefix, self._core.clock.now_ns()
        )

    def _plan(self, volume: HostVolume, request: calls.Read | calls.Write) -> VolumePlan:
        snapshot = self._core.snapshot()
        target = choose_target(snapshot, volume, request.flags.get("node_id", ""))
        return VolumePlan(
            node_id=target.id,
            node_name=target.name,
            jobs=sorted({consumer.job.id for consumer in consumers(snapshot, volume)}),
            warnings=Obstacles(snapshot, volume).on(target),
        )

    async def _from_backup(
        self, context: CallContext, request: calls.Read | calls.Write, notes: list[str]
    ) -> RelocationPlan:
        """notes: why no replica is used."""
        try:
            summary, _ = await self._backup_plan(context, request)
        except (NotFoundError, InvalidRequestError) as error:
            if not notes:
                raise
            notes += recovery.unreachable_replicas(
                self._core.snapshot(), self._volumes.find(request), 0
            )
            raise NotFoundError(
                f"{'; '.join(notes)}. No backup can be used either: {error.message}"
            ) from error
        return RelocationPlan(replace(summary, warnings=notes + summary.warnings), (), {})

    async def _or_newer_backup(
        self, context: CallContext, request: calls.Read | calls.Write, plan: RelocationPlan
    ) -> RelocationPlan:
        assert plan.summary.replica is not None
        # Unless every volume has a newer backup, the set would mix two points in time.
        is_newer = all(
            member.last_backup_time > plan.generations[member.id].time for member in plan.members
        )
        try:
            async with asyncio.timeout(None if is_newer else _COMPARE_TIMEOUT_S):
                other, choice = await self._backup_plan(context, request)
        except (NomadError, TimeoutError) as error:
            notes = (
                [f"a backup is newer than the replica, but cannot be used: {error}"]
                if is_newer
                else []
            )
            return plan._replace(
                summary=replace(plan.summary, warnings=notes + plan.summary.warnings)
            )
        backup, notes = choice.backup, []
        if is_newer and backup.consistent and backup.time > plan.summary.replica.time:
            if not choice.mixes_moments:
                return RelocationPlan(other, (), {})
            notes = [f"{why_skipped(backup)}; to use it anyway, recover with -backup {backup.id}"]
        # Clients that do not know replicas show the backup, and then request it.
        return plan._replace(
            summary=replace(plan.summary, backup=backup, warnings=notes + plan.summary.warnings)
        )

    def _with_risks(self, volume: HostVolume, plan: RelocationPlan) -> RelocationPlan:
        """Check again, because the volume's node may have returned while the copies were listed."""
        snapshot, risks = self._core.snapshot(), []
        members = [
            snapshot.host_volume(member.namespace, member.id) or member for member in plan.members
        ]
        for member in members or [snapshot.host_volume(volume.namespace, volume.id) or volume]:
            recovery.check_recoverable(snapshot, member)
            risks.append(recovery.writer_risk(snapshot, member))
        copy = plan.summary.replica or plan.summary.backup
        assert copy is not None
        warnings = plan.summary.warnings + recovery.unreachable_replicas(
            snapshot, volume, copy.time
        )
        warnings += recovery.stack_mismatch(snapshot, volume, plan.summary.jobs, copy)
        last = volume.operation
        if last and copy.time < restore_time(volume) and copy.id != last.backup_id:
            is_backup = last.backup_id and not last.backup_id.startswith(COPY_SOURCE)
            advice = f"; to keep it, recover with -backup {last.backup_id}" if is_backup else ""
            warnings.append(
                f"this copy predates the volume's last restore, and would undo it{advice}"
            )
        summary = replace(
            plan.summary, writer_risk=next(filter(None, risks), ""), warnings=warnings
        )
        return plan._replace(summary=summary, members=members)

    async def _backup_plan(
        self, context: CallContext, request: calls.Read | calls.Write
    ) -> tuple[VolumePlan, BackupChoice]:
        volume = self._volumes.find(request)
        database = database_of(self._keyring, self._core.snapshot(), volume)
        if database and database.has_backups and not (volume.backup or volume.last_backup_time):
            raise NotFoundError(
                f'the database "{database.name}" has its own backups. If all of its members are lost, '
                f"run `nomadpy postgres restore -namespace {volume.namespace} {database.name} NEW`"
            )
        plan = self._recovery_target(volume, request)
        backup_id = request.flags.get("backup", "")[:64]
        # Starting with a given backup needs no advice, and each listing reads the repository.
        is_decided = backup_id and isinstance(request, calls.Write)
        members = (
            [volume] if is_decided else VolumeSets(self._core.snapshot()).including_moved(volume)
        )
        listed = {
            member.name: await self._volumes.visible_backups(
                context, replace(member, node_id=plan.node_id)
            )
            for member in members
        }
        choice = recovery.choose_in_set(self._core.snapshot(), volume, listed, backup_id)
        loss = recovery.loss_since(choice.backup.time, self._core.clock.now_ns())
        warnings = choice.warnings + plan.warnings
        return replace(plan, backup=choice.backup, loss=loss, warnings=warnings), choice

    def _recovery_target(self, volume: HostVolume, request: calls.Read | calls.Write) -> VolumePlan:
        """A requested node overrides the constraints, which may name the lost node and cannot be changed without it."""
        node = self._core.snapshot().node(request.flags.get("node_id", ""))
        if node and (constraint := failed_constraint(tuple(volume.constraints or ()), node)):
            plan = self._plan(replace(volume, constraints=None), request)
            warning = f"node {node.name} does not satisfy the volume's constraint {constraint}"
            return replace(plan, warnings=[warning, *plan.warnings])
        try:
            return self._plan(volume, request)
        except InvalidRequestError as error:
            if node or not volume.constraints:
                raise
            raise InvalidRequestError(
                f"{error.message}. To override the volume's constraints, choose a node with -node"
            ) from error
