"""Start scheduled volume backups, and carry out each operation's steps.

Steps are idempotent and recorded in the log, so a new leader repeats the one that was in progress.
"""

from __future__ import annotations

import asyncio
import contextlib

from msgspec.structs import replace

from nomadpy.fsm.commands import AllocTransition, HostVolumeOperationSet
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.calls.volume_backups import VolumeBackupsRequest, VolumeTask
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import DEFAULT_KEEP, Reason, VolumeOperation
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.server.core import Core
from nomadpy.server.forward import Router
from nomadpy.server.host_volumes.endpoints import NODE_TIMEOUT_S, create_on_node, delete_on_node
from nomadpy.server.leader.duty import Duty
from nomadpy.server.leader.duty_activity import counted
from nomadpy.server.scheduling import new_evaluations
from nomadpy.server.volume_operations import progress
from nomadpy.server.volume_operations.targets import consumers
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import HOST_VOLUMES, VolumeKey
from nomadpy.state.tables import restore_mode
from nomadpy.state.tables.host_volumes import users_of

log = logs.get(__name__)

RETRY_S = 2.0
MAX_SLEEP_S = 600.0
"""Bounds how long a jump of the wall clock can delay a backup."""
MAX_ERROR = 1000
_FAILURES = ("volume-backup", "volume-plugin", "volume-name-taken", "invalid", "not-found")
"""The codes of the errors that fail an operation. After any other error, its step is repeated."""


class _WaitingError(Exception):
    """The step cannot progress yet, for the reason given."""


class VolumeOperations(Duty):
    """Runs one task for each volume that has a schedule or an operation in progress."""

    name = "volume-operations"
    tables = (HOST_VOLUMES.name,)

    def __init__(self, core: Core, router: Router) -> None:
        self._core = core
        self._router = router
        self._wakes: dict[VolumeKey, asyncio.Event] = {}
        self._new: asyncio.Queue[VolumeKey] = asyncio.Queue()

    def restore(self, snapshot: Snapshot) -> None:
        """Find the volumes that need attention."""
        self._wakes, self._new = {}, asyncio.Queue()
        for volume in snapshot.host_volumes():
            self._watch(volume)

    def changed(self, changes: ChangeSet) -> None:
        """Wake the tasks of changed volumes."""
        for change in changes.changes:
            if change.table == HOST_VOLUMES.name:
                self._watch(change.after or change.before)

    def _watch(self, volume: HostVolume) -> None:
        key = (volume.namespace, volume.id)
        if key in self._wakes:
            self._wakes[key].set()
        elif volume.backup is not None or volume.is_busy:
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
            volume.backup is not None or volume.is_busy
        ):
            wake.clear()
            try:
                wait_s = await (self._advance(volume) if volume.is_busy else self._schedule(volume))
            except NomadError as error:
                log.debug("failed to record volume operation", volume_id=key[1], error=str(error))
                wait_s = RETRY_S
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(wake.wait(), wait_s)
        del self._wakes[key]

    async def _schedule(self, volume: HostVolume) -> float:
        if restore_mode.is_isolated(self._core.snapshot()):
            return MAX_SLEEP_S
        now_ns, due_ns = self._core.clock.now_ns(), progress.next_backup_ns(volume)
        if due_ns is None or due_ns > now_ns:
            return min(MAX_SLEEP_S, (due_ns - now_ns) / 1e9) if due_ns else MAX_SLEEP_S
        operation = VolumeOperation(
            id=self._core.entropy.uuid(), kind="backup", step="backup", scheduled=True
        )
        await self._core.propose(progress.change(volume, operation))
        return RETRY_S

    @counted
    async def _advance(self, volume: HostVolume) -> float:
        assert volume.operation is not None
        operation = volume.operation
        try:
            command = await self._step(volume, operation)
        except (_WaitingError, NomadError) as error:
            reason = str(error)[:MAX_ERROR]
            if isinstance(error, _WaitingError) or error.code not in _FAILURES:
                command = progress.change(volume, replace(operation, waiting=reason))
            else:
                command = progress.failed(volume, reason, incomplete=operation.step == "restore")
        if command.after != operation:
            await self._core.propose(command)
            if command.after.error != operation.error:
                log.warning(
                    "volume operation failed", volume_id=volume.id, error=command.after.error
                )
                self._core.metrics.count("nomad.nomad.host_volume.operation_failed")
        return RETRY_S

    async def _step(self, volume: HostVolume, operation: VolumeOperation) -> HostVolumeOperationSet:
        node_id = progress.step_node_id(volume, operation)
        node = self._core.snapshot().node(node_id)
        if node is None and operation.step == "cleanup":
            # Waiting for a node that was removed would also hold up the volume's backups.
            raise InvalidRequestError("that node has left the cluster")
        if node is None or node.status != "ready":
            state = f"{node.name} is {node.status}" if node else f"{node_id} is not registered"
            raise _WaitingError(f"node {state}; cancel the operation if it will not return")
        on_node = replace(volume, node_id=node_id)
        match operation.step:
            case "create":
                await self._create_target(on_node, operation)
            case "stop":
                await self._stop_users(volume)
            case "cleanup":
                # After a failure, delete only what this operation created.
                arrival_time = operation.start_time if operation.error else 0
                await delete_on_node(self._router, on_node, arrival_time)
            case _:
                return await self._run_task(volume, operation, on_node, node.node_pool)
        return progress.succeeded(volume)

    async def _create_target(self, target: HostVolume, operation: VolumeOperation) -> None:
        await create_on_node(
            self._router, target, operation.start_time, log_format=self._core.log_format()
        )
        request = VolumeBackupsRequest(node_id=target.node_id, volume_id=target.id)
        reply = await self._router.call(client.VOLUME_BACKUPS, request, timeout_s=NODE_TIMEOUT_S)
        if all(backup.id != operation.backup_id for backup in reply.backups):
            raise InvalidRequestError(
                "the target node does not see the volume's backup; give both nodes the same "
                "volume_backups repository"
            )

    async def _stop_users(self, volume: HostVolume) -> None:
        core, snapshot = self._core, self._core.snapshot()
        users = [
            alloc for alloc_id in users_of(snapshot, volume) if (alloc := snapshot.alloc(alloc_id))
        ]
        running = [
            alloc
            for alloc in users
            if alloc.desired_status == "run"
            and not (alloc.desired_transition and alloc.desired_transition.migrate)
        ]
        if running:
            job_ids = sorted({alloc.job_id for alloc in running})
            jobs = filter(None, (snapshot.job(volume.namespace, job_id) for job_id in job_ids))
            now_ns = core.clock.now_ns()
            await core.propose(
                AllocTransition(
                    transitions={alloc.id: DesiredTransition(migrate=True) for alloc in running},
                    evaluations=[
                        new_evaluations.for_job(
                            job, "alloc-stop", entropy=core.entropy, now_ns=now_ns
                        )
                        for job in jobs
                    ],
                )
            )
        if users:
            raise _WaitingError(f"allocation {users[0].id} has not stopped yet")

    async def _run_task(
        self, volume: HostVolume, operation: VolumeOperation, on_node: HostVolume, node_pool: str
    ) -> HostVolumeOperationSet:
        reason: Reason = "scheduled" if operation.scheduled else "manual"
        keep = (volume.backup.keep if volume.backup else DEFAULT_KEEP) if operation.scheduled else 0
        if operation.kind == "move":
            reason, keep = "move", int(operation.step == "backup")
        request = VolumeTask(
            id=progress.task_id(operation),
            node_id=on_node.node_id,
            volume_id=volume.id,
            kind="restore" if operation.step == "restore" else "backup",
            reason=reason,
            keep=keep,
            unused=operation.needs_volume_unused,
            backup_id=operation.backup_id,
        )
        reply = await self._router.call(client.RUN_VOLUME_TASK, request, timeout_s=NODE_TIMEOUT_S)
        if not reply.done:
            return progress.change(volume, replace(operation, waiting=""))
        if reply.error:
            return progress.failed(volume, reply.error[:MAX_ERROR], incomplete=reply.incomplete)
        command = progress.succeeded(volume, backup_id=reply.backup_id)
        if not command.node_id:
            return command
        # The volume exists, so this only returns its path and size.
        target = await create_on_node(self._router, on_node, log_format=self._core.log_format())
        if operation.kind == "recover":
            command = replace(command, evaluations=self._evaluations(volume))
        return replace(
            command,
            node_pool=node_pool,
            host_path=target.host_path,
            capacity_bytes=target.capacity_bytes,
        )

    def _evaluations(self, volume: HostVolume) -> list[Evaluation]:
        core, now_ns = self._core, self._core.clock.now_ns()
        jobs = {consumer.job.id: consumer.job for consumer in consumers(core.snapshot(), volume)}
        return [
            new_evaluations.for_job(job, "node-update", entropy=core.entropy, now_ns=now_ns)
            for job in jobs.values()
            if job.status != "dead"
            and job.periodic is None
            and (job.parameterized_job is None or job.dispatched)
        ]
