"""Run the tasks of the cluster's backup policy, and call the servers for the databases' relays. Nothing is stored on the host."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec

from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.models.cluster.backup_calls import (
    BackupTask,
    DatabaseRequest,
    RelayGrant,
    RelayRequest,
    RepositoryName,
    SignedRequest,
    StorageCheck,
    TaskResult,
)
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods import backups as methods
from nomadpy.runtime.errors import NomadError, NotFoundError, PermissionDeniedError
from nomadpy.runtime.files.presence import exists

REPLY_WAIT_S = 10.0
TASK_TIMEOUT_S = 6 * 3600
GRANT_S = 2.0
GRANT_RETRY_S = 30.0
GRANT_TIMEOUT_S = 8.0
AUTHORIZE_TIMEOUT_S = 600.0
"""Covers moving a thousand expired files to the trash."""


class PolicyTasks:
    """One restic test at a time, and one task of each kind per database. A new one replaces what a former leader left."""

    def __init__(
        self,
        caller: Caller,
        credentials: Callable[[], tuple[str, str]],
        scratch: Path,
        repository: Callable[[Path, RepositoryName], Awaitable[Repository]],
        runner: Callable[[str], AllocRunner | None],
        await_settings: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """repository: by cache directory and name. runner: by allocation ID."""
        self._caller = caller
        self._credentials = credentials
        self._scratch = scratch
        self._repository = repository
        self._runner = runner
        self._await_settings = await_settings
        self._tasks: dict[str, tuple[str, asyncio.Task[TaskResult]]] = {}
        self._grants: dict[str, tuple[float, RelayGrant]] = {}
        self._group = asyncio.TaskGroup()
        self._ready = asyncio.Event()

    def serve(self, registry: Registry) -> None:
        """Register the RPC handlers."""
        registry.register(methods.CHECK_NODE, self.check_storage)
        registry.register(methods.RUN_TASK, self.run_task)

    async def run(self) -> None:
        """Remove what an interrupted test left, and own the tasks."""
        if exists(self._scratch):
            from nomadpy.agent.backups.scratch_restore import clear

            await clear(self._scratch)
        async with self._group:
            self._ready.set()
            await asyncio.Event().wait()

    async def grant(self, namespace: str) -> RelayGrant:
        """Return where a namespace's backups go. The last answer stays in use without a leader."""
        now_s = asyncio.get_running_loop().time()
        expiry_s, grant = self._grants.get(namespace, (0.0, None))
        if grant is None or now_s >= expiry_s:
            node_id, secret_id = self._credentials()
            request = RelayRequest(node_id=node_id, secret_id=secret_id, namespace=namespace)
            try:
                grant = await self._caller.call(
                    methods.RELAY_GRANT, request, timeout_s=GRANT_TIMEOUT_S
                )
                self._grants[namespace] = now_s + GRANT_S, grant
            except NomadError as error:
                if grant is None or isinstance(error, NotFoundError):
                    raise
                self._grants[namespace] = now_s + GRANT_RETRY_S, grant
        return grant

    async def authorize(self, request: DatabaseRequest) -> SignedRequest | None:
        """Any server can allow a request, so WAL is archived without a quorum. Only a current one can deny it."""
        node_id, secret_id = self._credentials()
        request = msgspec.structs.replace(request, node_id=node_id, secret_id=secret_id)
        call = partial(self._caller.call, methods.AUTHORIZE_DATABASE, timeout_s=AUTHORIZE_TIMEOUT_S)
        try:
            return (await call(msgspec.structs.replace(request, allow_stale=True))).signed
        except NotFoundError, PermissionDeniedError:
            return (await call(request)).signed

    async def check_storage(self, context: object, request: StorageCheck) -> TaskResult:  # noqa: ARG002
        """ClientBackup.CheckStorage."""
        from nomadpy.agent.backups.storage_check import check_node

        return await check_node(request)

    async def run_task(self, _context: object, request: BackupTask) -> TaskResult:
        """ClientBackup.Run."""
        await self._ready.wait()
        slot = request.alloc_id and f"{request.alloc_id}/{request.kind}"
        if request.kind == "database-status":
            return await self._work(request)
        task_id, work = self._tasks.get(slot, ("", None))
        if work is None or (task_id != request.id and work.done()):
            task_id, work = self._tasks[slot] = (
                request.id,
                self._group.create_task(self._work(request), name="backup task"),
            )
        elif task_id != request.id and not work.cancelling():
            work.cancel()
        await asyncio.wait([work], timeout=REPLY_WAIT_S)
        if not work.done():
            return TaskResult(busy=True)
        if self._tasks.get(slot) == (task_id, work):
            del self._tasks[slot]
        return (
            work.result()
            if task_id == request.id and not work.cancelled()
            else TaskResult(busy=True)
        )

    async def _work(self, request: BackupTask) -> TaskResult:
        from nomadpy.agent.backups import databases, scratch_restore

        try:
            async with asyncio.timeout(TASK_TIMEOUT_S):
                if request.alloc_id:
                    return await databases.run_in_member(self._runner(request.alloc_id), request)
                if self._await_settings:
                    await self._await_settings()
                # A test of a whole repository names no volume if the namespace's volumes share one.
                volume = "" if request.kind == "images" else request.name or "*"
                name = RepositoryName(namespace=request.namespace, volume=volume)
                repository = await self._repository(self._scratch / "cache", name)
                return await scratch_restore.run_test(repository, request, self._scratch)
        except (NomadError, OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
            return TaskResult(error=str(error) or "it timed out")
