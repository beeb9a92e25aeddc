"""Start scheduled volume backups, and carry out each operation's steps.

Steps are idempotent and recorded in the log, so a new leader repeats the one that was in progress.
"""

import asyncio

from msgspec.structs import replace

from nomadpy.feature_state.volume_operations.commands import (
    HostVolumeOperationSet,
    HostVolumeOperationsSet,
)
from nomadpy.models.calls.volume_backups import VolumeBackupsRequest, VolumeTask
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import Reason, VolumeOperation
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.forward import Router
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.host_volumes.endpoints import (
    NODE_TIMEOUT_S,
    create_on_node,
    delete_on_node,
)
from nomadpy.server.storage.volume_operations import progress, schedule
from nomadpy.server.storage.volume_operations.backup_sets import BackupSets
from nomadpy.server.storage.volume_operations.progress import WaitingError
from nomadpy.server.storage.volume_operations.relocation import Relocation
from nomadpy.server.storage.volume_operations.users import evaluations_of_users, stop_users
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS, HOST_VOLUMES, VolumeKey
from nomadpy.state.tables import restore_mode

log = logs.get(__name__)

RETRY_S = 2.0
_STOP_POLL_S = 0.2
_SET_WAIT_NS = 120 * SECOND
MAX_SLEEP_S = 600.0
"""Bounds how long a jump of the wall clock can delay a backup."""
MAX_ERROR = 1000
_FAILURES = ("volume-backup", "volume-plugin", "volume-name-taken", "invalid", "not-found")
"""The codes of the errors that fail an operation. After any other error, its step is repeated."""


class VolumeOperations(Duty):
    """Runs one task for each volume that has a schedule or an operation in progress."""

    name = "volume-operations"
    tables = (HOST_VOLUMES.name, CLUSTER_SETTINGS.name)

    def __init__(self, core: Core, router: Router) -> None:
        self._core = core
        self._router = router
        self._sets = BackupSets(core)
        self._wakes: dict[VolumeKey, asyncio.Event] = {}
        self._new: asyncio.Queue[VolumeKey] = asyncio.Queue()

    def restore(self, snapshot: Snapshot) -> None:
        """Find the volumes that need attention."""
        self._wakes, self._new, self._sets = {}, asyncio.Queue(), BackupSets(self._core)
        for volume in snapshot.host_volumes():
            self._watch(volume)

    def changed(self, changes: ChangeSet) -> None:
        """Wake the tasks of changed volumes."""
        for change in changes.changes:
            if change.table == HOST_VOLUMES.name:
                self._watch(change.after or change.before)
        if any(change.table == CLUSTER_SETTINGS.name for change in changes.changes):
            for volume in self._core.snapshot().host_volumes():
                self._watch(volume)

    def _watch(self, volume: HostVolume) -> None:
        key = (volume.namespace, volume.id)
        if key in self._wakes:
            self._wakes[key].set()
        elif volume.is_busy or schedule.is_scheduled(self._core.snapshot(), volume):
            self._wakes[key] = asyncio.Event()
            self._new.put_nowait(key)

    async def run(self) -> None:
        """Work until canceled."""
        async with asyncio.TaskGroup() as group:
            while True:
                key = await self._new.get()
                group.create_task(self._follow(key), name=f"volume {key[1]}")

    async def _follow(self, key: VolumeKey) -> None:
        wake = self._wakes[key]
        while (volume := self._core.snapshot().host_volume(*key)) and (
            volume.is_busy or schedule.is_scheduled(self._core.snapshot(), volume)
        ):
            wake.clear()
            try:
                wait_s = await (self._advance(volume) if volume.is_busy else self._schedule(volume))
            except NomadError as error:
                log.debug("failed to record volume operation", volume_id=key[1], error=str(error))
                wait_s = RETRY_S
            await wait_at_most(wake, wait_s)
        del self._wakes[key]

    async def _schedule(self, volume: HostVolume) -> float:
        if restore_mode.is_isolated(self._core.snapshot()):
            return MAX_SLEEP_S
        if restore_mode.fence_reason(self._core.snapshot()):
            return RETRY_S
        now_ns, due_ns = self._core.clock.now_ns(), schedule.due_ns(self._core.snapshot(), volume)
        if due_ns is None or due_ns > now_ns:
            return min(MAX_SLEEP_S, (due_ns - now_ns) / 1e9) if due_ns else MAX_SLEEP_S
        snapshot = self._core.snapshot()
        others, late = schedule.started_with(snapshot, volume, now_ns)
        if not schedule.can_start(snapshot, volume) or (late and now_ns < due_ns + _SET_WAIT_NS):
            # Volumes that wait for the same node start at the same moment.
            return RETRY_S - self._core.clock.monotonic() % RETRY_S
        operation = VolumeOperation(id="", kind="backup", step="backup", scheduled=True)
        changes = [
            progress.change(member, replace(operation, id=self._core.entropy.uuid()))
            for member in (volume, *others)
        ]
        await self._core.propose(progress.as_command(changes))
        return RETRY_S

    @counted
    async def _advance(self, volume: HostVolume) -> float:
        assert volume.operation is not None
        operation, members = volume.operation, progress.participants(self._core.snapshot(), volume)
        if members[0].id != volume.id:
            return RETRY_S
        command: HostVolumeOperationSet | HostVolumeOperationsSet
        try:
            if operation.volume_ids:
                command = await Relocation(self._core, self._router, members).step()
            else:
                command = await self._step(volume, operation)
        except (WaitingError, NomadError) as error:
            reason, incomplete = str(error)[:MAX_ERROR], operation.step == "restore"
            if isinstance(error, WaitingError) or error.code not in _FAILURES:
                self._sets.release(volume)
                changes = [progress.waiting(member, reason) for member in members]
            else:
                changes = [
                    progress.failed(member, reason, incomplete=incomplete) for member in members
                ]
            command = progress.as_command(changes)
        changes = command.changes if isinstance(command, HostVolumeOperationsSet) else [command]
        if any(change.after != change.before for change in changes):
            await self._core.propose(command)
            if (failure := changes[0].after.error) != operation.error:
                log.warning("volume operation failed", volume_id=volume.id, error=failure)
                self._core.metrics.count("nomad.nomad.host_volume.operation_failed")
        # The service is down during these steps.
        return _STOP_POLL_S if operation.step in ("stop", "final-backup") else RETRY_S

    async def _step(self, volume: HostVolume, operation: VolumeOperation) -> HostVolumeOperationSet:
        node_id = progress.step_node_id(volume, operation)
        node = self._core.snapshot().node(node_id)
        if node is None and operation.step == "cleanup":
            # Waiting for a node that was removed would also hold up the volume's backups.
            raise InvalidRequestError("that node has left the cluster")
        if node is None or node.status != "ready":
            state = f"{node.name} is {node.status}" if node else f"{node_id} is not registered"
            raise WaitingError(f"node {state}; cancel the operation if it will not return")
        on_node = replace(volume, node_id=node_id)
        match operation.step:
            case "create":
                await self._create_target(on_node, operation)
            case "stop":
                await stop_users(self._core, [volume])
            case "cleanup":
                # After a failure, delete only what this operation created.
                arrival_time = operation.start_time if operation.error else 0
                await delete_on_node(self._router, on_node, arrival_time)
            case _:
                return await self._run_task(volume, operation, on_node, node.node_pool)
        return progress.succeeded(volume)

    async def _create_target(self, target: HostVolume, operation: VolumeOperation) -> None:
        await create_on_node(self._router, target, operation.start_time)
        request = VolumeBackupsRequest(node_id=target.node_id, volume_id=target.id)
        reply = await self._router.call(client.VOLUME_BACKUPS, request, timeout_s=NODE_TIMEOUT_S)
        if all(backup.id != operation.backup_id for backup in reply.backups):
            raise InvalidRequestError(
                "the target node does not see the volume's backup; give both nodes the same "
                "volume_backups repository"
            )

    async def _run_task(
        self, volume: HostVolume, operation: VolumeOperation, on_node: HostVolume, node_pool: str
    ) -> HostVolumeOperationSet:
        reason: Reason = "scheduled" if operation.scheduled else "manual"
        keep = schedule.keep(self._core.snapshot(), volume) if operation.scheduled else 0
        if operation.kind == "move":
            reason, keep = "move", int(operation.step == "backup")
        request = VolumeTask(
            id=progress.task_id(operation),
            node_id=on_node.node_id,
            volume_id=volume.id,
            kind="restore" if operation.step == "restore" else "backup",
            reason=reason,
            keep=keep,
            retention=schedule.retention(self._core.snapshot(), volume),
            unused=operation.needs_volume_unused,
            backup_id=operation.backup_id,
        )
        if operation.kind == "backup":
            if (prepared := await self._sets.prepare(volume, request)) is None:
                return progress.change(volume, operation)
            request = prepared
        reply = await self._router.call(client.RUN_VOLUME_TASK, request, timeout_s=NODE_TIMEOUT_S)
        if reply.captured:
            self._sets.release(volume)
            return await self._run_task(volume, operation, on_node, node_pool)
        if not reply.done:
            return progress.waiting(volume, reply.waiting[:MAX_ERROR])
        if reply.error:
            return progress.failed(volume, reply.error[:MAX_ERROR], incomplete=reply.incomplete)
        command = progress.succeeded(volume, backup_id=reply.backup_id)
        if operation.kind == "backup":
            command = replace(command, backup_warning=reply.inconsistent[:MAX_ERROR])
        if not command.node_id:
            return command
        # The volume exists, so this only returns its path and size.
        target = await create_on_node(self._router, on_node)
        if operation.kind == "recover":
            command = replace(command, evaluations=evaluations_of_users(self._core, [volume]))
        return replace(
            command,
            node_pool=node_pool,
            host_path=target.host_path,
            capacity_bytes=target.capacity_bytes,
        )
