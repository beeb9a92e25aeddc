"""HostVolume.Backup, Restore, Move, Recover and Cancel record an operation for runner.py. Backups and DeleteBackup go to the node."""

import asyncio

import msgspec
from msgspec.structs import replace

from nomadpy.backups.selection import inexact_warning
from nomadpy.fsm.formats import require_format
from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeCopyRequest, VolumeTask
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.host_volume import UNAVAILABLE, HostVolume
from nomadpy.models.nodes.volume_backup import COPY_RESTORE_FORMAT, COPY_SOURCE, VolumeOperation
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import client, host_volumes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.query import truth
from nomadpy.server.storage.host_volumes.endpoints import NODE_TIMEOUT_S
from nomadpy.server.storage.host_volumes.rules import (
    backup_problem,
    check_idle,
    is_in_policy_backup,
)
from nomadpy.server.storage.host_volumes.sets import VolumeSets, lone_backup_warning
from nomadpy.server.storage.volume_operations import progress
from nomadpy.server.storage.volume_operations.copies import check_restorable
from nomadpy.server.storage.volume_operations.lookup import VolumeLookup
from nomadpy.server.storage.volume_operations.planner import Planner
from nomadpy.server.storage.volume_operations.relocation_plans import RelocationPlan
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.host_volumes import is_reachable

log = logs.get(__name__)

CANCEL_TIMEOUT_S = 5.0

_BACKUP_WAIT_S = 55


class VolumeOperationEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._volumes = VolumeLookup(services)
        self._planner = Planner(services)
        self._router = services.router
        register = services.router.register
        register(host_volumes.LIST_BACKUPS, self.list_backups)
        register(host_volumes.DELETE_BACKUP, self.delete_backup)
        register(host_volumes.BACK_UP, self.back_up)
        register(host_volumes.RESTORE, self.restore)
        register(host_volumes.PLAN_RESTORE, self.plan_restore)
        register(host_volumes.MOVE, self.move)
        register(host_volumes.PLAN_MOVE, self.plan_move)
        register(host_volumes.PLAN_RECOVERY, self.plan_recovery)
        register(host_volumes.RECOVER, self.recover)
        register(host_volumes.CANCEL, self.cancel)

    async def list_backups(self, context: CallContext, request: calls.Read) -> Answer:
        """List the backups of all volumes with this one's name. For a lost volume, another node reads the repository."""
        await self._volumes.catch_up(request)
        if named := self._volumes.by_name(request):
            backups = await self._volumes.visible_backups(context, named)
            return written(backups, self._core.snapshot().index)
        snapshot, volume = self._core.snapshot(), self._volumes.find(request)
        readers = [
            node.id
            for node in snapshot.nodes_by_pool(volume.node_pool)
            if node.status == "ready" and not backup_problem(node)
        ]
        is_lost = volume.state == UNAVAILABLE and not is_reachable(
            snapshot.node(volume.node_id), volume
        )
        volume = (
            replace(volume, node_id=readers[0])
            if is_lost and readers
            else self._volumes.with_repository(request)
        )
        return written(await self._volumes.visible_backups(context, volume), snapshot.index)

    async def delete_backup(self, context: CallContext, request: calls.Write) -> Answer:
        """Delete the backup in the `backup` flag."""
        restore_mode.check_backups_writable(self._core.snapshot())
        volume = self._volumes.by_name(request) or self._volumes.with_repository(request)
        check_idle(volume)
        if self._volumes.history_start(context, volume):
            await self._volumes.require_backup(context, volume, _backup_id(request))
        await self._volumes.backups(volume, delete=_backup_id(request))
        return Answer()

    async def back_up(self, _: CallContext, request: calls.Write) -> Answer:
        """Start a backup. If its jobs also use other volumes, the operation is returned with `Warnings`.

        The `with` flag lists the IDs of other volumes to back up as one set, separated by commas.
        """
        volume = self._volumes.to_back_up(request)
        if ids := set(request.flags.get("with", "").split(",")) - {"", volume.id}:
            others = (self._volumes.to_back_up(replace(request, id=key)) for key in sorted(ids))
            return await self._back_up_set([volume, *others])
        warning = lone_backup_warning(self._core.snapshot(), volume)
        operation = VolumeOperation(id="", kind="backup", step="backup")
        return await self._start(volume, operation, warning)

    async def restore(self, context: CallContext, request: calls.Write) -> Answer:
        """Start replacing an unused volume's files with the backup in the `backup` flag.

        With the `replica` flag instead, restart the volume's jobs on that generation, on the replica's node.
        With `deleted`, immediately fill an empty volume with the data that its node has kept of the volume with that ID.
        With `copy`, use the set-aside copy with that ID prefix, or the newest one for "newest".
        """
        if copy := request.flags.get("copy", "")[:36]:
            return await self._restore_copy(self._volumes.reachable(request), copy)
        if deleted_id := request.flags.get("deleted", "")[:36]:
            return await self._undelete(context, self._volumes.reachable(request), deleted_id)
        if request.flags.get("replica"):
            await self._wait_for_policy_backups(request)
            plan = await self._planner.restore(request)
            return await self._relocate(plan, VolumeOperation(id="", kind="restore", step="create"))
        volume, backup_id = self._volumes.with_repository(request), _backup_id(request)
        check_idle(volume)
        backup = await self._volumes.require_backup(context, volume, backup_id)
        operation = VolumeOperation(id="", kind="restore", step="restore", backup_id=backup_id)
        return await self._start(volume, operation, inexact_warning(volume.name, backup))

    async def _restore_copy(self, volume: HostVolume, copy: str) -> Answer:
        require_format("restoring a volume copy", COPY_RESTORE_FORMAT, self._core.log_format())
        check_idle(volume)
        prefix = "" if copy == "newest" else copy
        check_restorable(self._core.snapshot(), volume, prefix)
        source = COPY_SOURCE + prefix
        operation = VolumeOperation(id="", kind="restore", step="restore", backup_id=source)
        return await self._start(volume, operation)

    async def move(self, _: CallContext, request: calls.Write) -> Answer:
        """Start a move to the node in the `node_id` flag, or to the best one in the volume's pool."""
        await self._wait_for_policy_backups(request)
        if shared := self._shared_operation(request, "move"):
            return written(shared, self._core.snapshot().index)
        plan = self._planner.move(request)
        operation = VolumeOperation(id="", kind="move", step="backup", node_id=plan.summary.node_id)
        if plan.members:
            return await self._relocate(plan, operation)
        return await self._start(self._volumes.find(request), operation)

    async def plan_move(self, _: CallContext, request: calls.Read) -> Answer:
        """Report what `move` would do."""
        await self._volumes.catch_up(request)
        return written(self._planner.move(request).summary, self._core.snapshot().index)

    async def plan_restore(self, _: CallContext, request: calls.Read) -> Answer:
        """Report what `restore` would do with the `replica` flag."""
        await self._volumes.catch_up(request)
        return written((await self._planner.restore(request)).summary, self._core.snapshot().index)

    async def plan_recovery(self, context: CallContext, request: calls.Read) -> Answer:
        """Report what `recover` would do."""
        plan = await self._planner.recovery(context, request)
        return written(plan.summary, self._core.snapshot().index)

    async def recover(self, context: CallContext, request: calls.Write) -> Answer:
        """Start restoring a lost volume on another node.

        Flags: backup or replica, node_id, and force to confirm that its host is off.
        """
        if shared := self._shared_operation(request, "recover"):
            return written(shared, self._core.snapshot().index)
        plan = await self._planner.recovery(context, request)
        if (risk := plan.summary.writer_risk) and not truth(request.flags, "force"):
            raise ConflictError(f"{risk}; power off the host, then force the recovery")
        operation = VolumeOperation(
            id="", kind="recover", step="create", node_id=plan.summary.node_id
        )
        if plan.members:
            return await self._relocate(plan, operation)
        assert plan.summary.backup is not None
        operation = replace(
            operation, id=self._core.entropy.uuid(), backup_id=plan.summary.backup.id
        )
        applied = await self._core.propose(progress.change(self._volumes.find(request), operation))
        return written(operation, applied.index)

    async def cancel(self, _: CallContext, request: calls.Write) -> Answer:
        """Cancel the operation in progress."""
        volume = self._volumes.find(request)
        if volume.operation is None or not volume.is_busy:
            raise ConflictError("the volume has no operation in progress")
        members = progress.participants(self._core.snapshot(), volume)
        changes = [
            progress.failed(member, progress.CANCELED, incomplete=True) for member in members
        ]
        applied = await self._core.propose(progress.as_command(changes))
        if volume.operation.volume_ids:
            # The runner stops the transfer.
            return written({"Index": applied.index}, applied.index)
        request_to_stop = VolumeTask(
            id=progress.task_id(volume.operation),
            node_id=progress.step_node_id(volume, volume.operation),
            volume_id=volume.id,
            kind="cancel",
        )
        try:
            await self._router.call(
                client.RUN_VOLUME_TASK, request_to_stop, timeout_s=CANCEL_TIMEOUT_S
            )
        except NomadError as error:
            # Canceling is the way out when the node is down, so this must not fail.
            log.warning(
                "failed to stop canceled volume operation on its node",
                volume_id=volume.id,
                error=error.message,
            )
        return written({"Index": applied.index}, applied.index)

    async def _start(
        self, volume: HostVolume, operation: VolumeOperation, warning: str = ""
    ) -> Answer:
        check_idle(volume)
        operation = replace(operation, id=self._core.entropy.uuid())
        applied = await self._core.propose(progress.change(volume, operation))
        if warning:
            return written(msgspec.to_builtins(operation) | {"Warnings": warning}, applied.index)
        return written(operation, applied.index)

    async def _undelete(self, context: CallContext, volume: HostVolume, deleted_id: str) -> Answer:
        check_idle(volume)
        request = VolumeCopyRequest(
            node_id=volume.node_id,
            id=volume.id,
            action="undelete",
            deleted_id=deleted_id,
            time=self._volumes.history_start(context, volume),
        )
        await self._router.call(client.VOLUME_COPY, request, timeout_s=NODE_TIMEOUT_S)
        # Recording a restore makes the policy back up the result.
        latest = self._core.snapshot().host_volume(volume.namespace, volume.id) or volume
        return await self._start(latest, VolumeOperation(id="", kind="restore", step=""))

    async def _back_up_set(self, volumes: list[HostVolume]) -> Answer:
        changes = []
        for volume in volumes:
            check_idle(volume)
            operation = VolumeOperation(id=self._core.entropy.uuid(), kind="backup", step="backup")
            changes.append(progress.change(volume, operation))
        applied = await self._core.propose(progress.as_command(changes))
        return written(changes[0].after, applied.index)

    async def _wait_for_policy_backups(self, request: calls.Write) -> None:
        """A relocation does not cancel a backup on the node, so give it time to finish."""
        for _ in range(_BACKUP_WAIT_S):
            members = VolumeSets(self._core.snapshot()).of(self._volumes.find(request))
            if not any(map(is_in_policy_backup, members)):
                return
            await asyncio.sleep(1)

    async def _relocate(self, plan: RelocationPlan, operation: VolumeOperation) -> Answer:
        for member in plan.members if operation.kind != "recover" else ():
            # A scheduled backup stays due, so it starts again afterward.
            if not (member.operation and member.operation.scheduled):
                check_idle(member, preempts=False)
        command = plan.start(replace(operation, id=self._core.entropy.uuid()))
        applied = await self._core.propose(command)
        return written(command.changes[0].after, applied.index)

    def _shared_operation(self, request: calls.Write, kind: str) -> VolumeOperation | None:
        """A script may relocate each volume of a set in turn, although the first request covers all of them."""
        volume, node_id = self._volumes.find(request), request.flags.get("node_id", "")
        operation = volume.operation
        if (
            not operation
            or operation.kind != kind
            or operation.error
            or request.flags.get("backup")
        ):
            return None
        if volume.id not in operation.volume_ids[1:]:
            return None
        if operation.step in ("", "cleanup"):
            return operation if node_id == volume.node_id else None
        return operation if node_id in ("", operation.node_id) else None


def _backup_id(request: calls.Write) -> str:
    if not (backup_id := request.flags.get("backup", "")):
        raise InvalidRequestError("missing backup: set it to a backup's ID")
    return backup_id[:64]
