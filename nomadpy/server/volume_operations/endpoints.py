"""HostVolume.Backup, Restore, Move, Recover and Cancel record an operation for runner.py. Backups and DeleteBackup go to the node."""

from __future__ import annotations

from msgspec.structs import replace

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeBackupsRequest, VolumeTask
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.host_volume import PENDING, UNAVAILABLE, HostVolume
from nomadpy.models.nodes.volume_backup import VolumeBackup, VolumeOperation, VolumePlan
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import client, host_volumes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NomadError, NotFoundError
from nomadpy.scheduler.placement.feasibility import failed_constraint
from nomadpy.server.endpoint_base import Services, written
from nomadpy.server.host_volumes.databases import database_of
from nomadpy.server.host_volumes.endpoints import NODE_TIMEOUT_S
from nomadpy.server.host_volumes.rules import backup_problem, check_idle
from nomadpy.server.jobs.reads import truth
from nomadpy.server.volume_operations import progress, recovery
from nomadpy.server.volume_operations.targets import Obstacles, choose_target, consumers
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.host_volumes import is_reachable

log = logs.get(__name__)

CANCEL_TIMEOUT_S = 5.0


class VolumeOperationEndpoints:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._keyring = services.keyring
        self._router = services.router
        register = services.router.register
        register(host_volumes.LIST_BACKUPS, self.list_backups)
        register(host_volumes.DELETE_BACKUP, self.delete_backup)
        register(host_volumes.BACK_UP, self.back_up)
        register(host_volumes.RESTORE, self.restore)
        register(host_volumes.MOVE, self.move)
        register(host_volumes.PLAN_MOVE, self.plan_move)
        register(host_volumes.PLAN_RECOVERY, self.plan_recovery)
        register(host_volumes.RECOVER, self.recover)
        register(host_volumes.CANCEL, self.cancel)

    async def list_backups(self, context: CallContext, request: calls.Read) -> Answer:
        """List the backups of all volumes with this one's name. For a lost volume, another node reads the repository."""
        snapshot, volume = self._core.snapshot(), self._find(request)
        readers = [
            node.id
            for node in snapshot.nodes_by_pool(volume.node_pool)
            if node.status == "ready" and not backup_problem(node)
        ]
        is_lost = volume.state == UNAVAILABLE and not is_reachable(
            snapshot.node(volume.node_id), volume
        )
        volume = (
            replace(volume, node_id=readers[0]) if is_lost and readers else self._volume(request)
        )
        return written(await self._visible_backups(context, volume), snapshot.index)

    async def delete_backup(self, context: CallContext, request: calls.Write) -> Answer:
        """Delete the backup in the `backup` flag."""
        restore_mode.check_backups_writable(self._core.snapshot())
        volume = self._volume(request)
        check_idle(volume)
        if self._history_start(context, volume):
            await self._require_backup(context, volume, _backup_id(request))
        await self._backups(volume, delete=_backup_id(request))
        return Answer()

    async def back_up(self, _: CallContext, request: calls.Write) -> Answer:
        """Start a backup."""
        volume = self._intact(request)
        return await self._start(volume, VolumeOperation(id="", kind="backup", step="backup"))

    async def restore(self, context: CallContext, request: calls.Write) -> Answer:
        """Start replacing an unused volume's files with the backup in the `backup` flag."""
        volume, backup_id = self._volume(request), _backup_id(request)
        check_idle(volume)
        await self._require_backup(context, volume, backup_id)
        operation = VolumeOperation(id="", kind="restore", step="restore", backup_id=backup_id)
        return await self._start(volume, operation)

    async def move(self, _: CallContext, request: calls.Write) -> Answer:
        """Start a move to the node in the `node_id` flag, or to the best one in the volume's pool."""
        volume = self._movable(request)
        target = self._plan(volume, request).node_id
        operation = VolumeOperation(id="", kind="move", step="backup", node_id=target)
        return await self._start(volume, operation)

    async def plan_move(self, _: CallContext, request: calls.Read) -> Answer:
        """Report what `move` would do."""
        return written(self._plan(self._movable(request), request), self._core.snapshot().index)

    async def plan_recovery(self, context: CallContext, request: calls.Read) -> Answer:
        """Report what `recover` would do."""
        return written(await self._recovery_plan(context, request), self._core.snapshot().index)

    async def recover(self, context: CallContext, request: calls.Write) -> Answer:
        """Start restoring a lost volume on another node. Flags: backup, node_id, and force to confirm that its host is off."""
        plan = await self._recovery_plan(context, request)
        if plan.writer_risk and not truth(request.flags, "force"):
            raise ConflictError(f"{plan.writer_risk}; power off the host, then force the recovery")
        assert plan.backup is not None
        operation = VolumeOperation(
            id=self._core.entropy.uuid(),
            kind="recover",
            step="create",
            node_id=plan.node_id,
            backup_id=plan.backup.id,
        )
        applied = await self._core.propose(progress.change(self._find(request), operation))
        return written(operation, applied.index)

    async def cancel(self, _: CallContext, request: calls.Write) -> Answer:
        """Cancel the operation in progress."""
        volume = self._find(request)
        if volume.operation is None or not volume.is_busy:
            raise ConflictError("the volume has no operation in progress")
        applied = await self._core.propose(
            progress.failed(volume, progress.CANCELED, incomplete=True)
        )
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

    async def _start(self, volume: HostVolume, operation: VolumeOperation) -> Answer:
        check_idle(volume)
        operation = replace(operation, id=self._core.entropy.uuid())
        applied = await self._core.propose(progress.change(volume, operation))
        return written(operation, applied.index)

    def _plan(self, volume: HostVolume, request: calls.Read | calls.Write) -> VolumePlan:
        snapshot = self._core.snapshot()
        target = choose_target(snapshot, volume, request.flags.get("node_id", ""))
        return VolumePlan(
            node_id=target.id,
            node_name=target.name,
            jobs=sorted({consumer.job.id for consumer in consumers(snapshot, volume)}),
            warnings=Obstacles(snapshot, volume).on(target),
        )

    async def _recovery_plan(
        self, context: CallContext, request: calls.Read | calls.Write
    ) -> VolumePlan:
        volume = self._find(request)
        recovery.check_recoverable(self._core.snapshot(), volume)
        database = database_of(self._keyring, self._core.snapshot(), volume)
        if database and database.has_backups and not (volume.backup or volume.last_backup_time):
            raise NotFoundError(
                f'the database "{database.name}" has its own backups. If all of its members are lost, '
                f"run `nomadpy postgres restore -namespace {volume.namespace} {database.name} NEW`"
            )
        plan = self._recovery_target(volume, request)
        backups = await self._visible_backups(context, replace(volume, node_id=plan.node_id))
        # The node may have returned while the repository was read.
        snapshot, volume = self._core.snapshot(), self._find(request)
        recovery.check_recoverable(snapshot, volume)
        return replace(
            plan,
            backup=recovery.choose_backup(volume, backups, request.flags.get("backup", "")[:64]),
            writer_risk=recovery.writer_risk(snapshot, volume),
        )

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

    def _movable(self, request: calls.Read | calls.Write) -> HostVolume:
        volume = self._intact(request)
        if not volume.plugin_id:
            raise InvalidRequestError(
                "a registered volume cannot move; back it up, and restore it into a new volume"
            )
        return volume

    def _find(self, request: calls.Read | calls.Write) -> HostVolume:
        volume = self._core.snapshot().host_volume(request.options.namespace, request.id)
        if volume is None:
            raise NotFoundError("volume not found")
        return volume

    def _volume(self, request: calls.Read | calls.Write) -> HostVolume:
        volume = self._find(request)
        if volume.deleting or volume.state == PENDING:
            raise ConflictError("the volume is being created or deleted")
        node = self._core.snapshot().node(volume.node_id)
        if node is None or node.status != "ready":
            raise ConflictError(
                "the volume's node is down. If it will not return, `nomadpy volume recover` "
                "restores a backup on another node"
            )
        if problem := backup_problem(node):
            raise InvalidRequestError(f"cannot use backups on node {node.name}: {problem}")
        return volume

    def _intact(self, request: calls.Read | calls.Write) -> HostVolume:
        restore_mode.check_backups_writable(self._core.snapshot())
        volume = self._volume(request)
        if volume.restore_incomplete:
            raise ConflictError("a restore of the volume did not finish; restore it again")
        return volume

    async def _require_backup(
        self, context: CallContext, volume: HostVolume, backup_id: str
    ) -> None:
        if any(backup.id == backup_id for backup in await self._visible_backups(context, volume)):
            return
        message = f'no volume named "{volume.name}" has a backup "{backup_id}"; list them with `nomadpy volume backup list`'
        if self._history_start(context, volume):
            message += (
                ". For backups from before the namespace was created, ask an operator to run"
                f" `nomadpy namespace apply -adopt-history {volume.namespace}`"
            )
        raise NotFoundError(message)

    async def _visible_backups(
        self, context: CallContext, volume: HostVolume
    ) -> list[VolumeBackup]:
        """Leave out the backups of an earlier namespace with the same name."""
        start_ns = self._history_start(context, volume)
        return [
            backup
            for backup in await self._backups(volume)
            if backup.time >= start_ns or backup.volume_id == volume.id
        ]

    def _history_start(self, context: CallContext, volume: HostVolume) -> int:
        namespace = self._core.snapshot().namespace(volume.namespace)
        if namespace is None or context.principal.rights.management:
            return 0
        return namespace.history_start or 0

    async def _backups(self, volume: HostVolume, delete: str = "") -> list[VolumeBackup]:
        request = VolumeBackupsRequest(
            node_id=volume.node_id,
            volume_id=volume.id,
            delete=delete,
            namespace=volume.namespace,
            name=volume.name,
        )
        reply = await self._router.call(client.VOLUME_BACKUPS, request, timeout_s=NODE_TIMEOUT_S)
        return reply.backups


def _backup_id(request: calls.Write) -> str:
    if not (backup_id := request.flags.get("backup", "")):
        raise InvalidRequestError("missing backup: set it to a backup's ID")
    return backup_id[:64]
