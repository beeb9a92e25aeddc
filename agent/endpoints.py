"""RPC handlers for this node and its allocations: Client.*, ClientAlloc.* and FS.*.

Bodies are JSON in the HTTP API's format. Requests are authorized before they reach these handlers.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Protocol

import msgspec

from nomadpy.acl.permissions import EVERYTHING, NOTHING, Rights
from nomadpy.agent import exec_session, task_env
from nomadpy.agent.access import TokenCheck
from nomadpy.agent.alloc_dir import disk_migration
from nomadpy.agent.alloc_dir.files import AllocFiles
from nomadpy.agent.alloc_sync import AllocSync
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.drivers.base import ExecInput, ExecOutput
from nomadpy.agent.garbage_collector import GarbageCollector
from nomadpy.agent.resources.stats import total
from nomadpy.agent.rpc_registry import AfterRestore, Registry
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.agent.services.alloc_services import place_of
from nomadpy.agent.services.node_identity import NodeIdentityToken
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.calls import (
    AllocRestart,
    AllocSignal,
    ClientMetaApply,
    ExecStart,
    FileRead,
    LogsRead,
    MonitorRead,
    NodeRead,
)
from nomadpy.models.calls.to_agents import PortForwardStart
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.models.nodes.node import NodeMetaResponse
from nomadpy.models.nodes.stats import (
    AllocResourceUsage,
    AllocUse,
    HostAndAllocStats,
    HostStats,
    ResourceUsage,
    StreamFrame,
    TaskResourceUsage,
    TaskUse,
)
from nomadpy.rpc import log_reader
from nomadpy.rpc.authorization import granted
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.methods import client
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import (
    DefiniteError,
    InvalidRequestError,
    NotFoundError,
    PermissionDeniedError,
)
lazy from nomadpy.agent import port_forward
lazy from nomadpy.agent.drivers.docker.writable_copies import written_files

RESTORE_WAIT_S = 10.0

_DONE = Answer(body=b'{"Index":0}')


class NodeMetadata(Protocol):
    """The node's metadata, which operators may change while the agent runs."""

    @property
    def static(self) -> Mapping[str, str]:
        """The metadata from the configuration."""
        ...

    @property
    def dynamic(self) -> Mapping[str, str | None]:
        """The metadata set at runtime. None hides a static key."""
        ...

    @property
    def merged(self) -> Mapping[str, str]:
        """The effective metadata."""
        ...

    async def apply(self, changes: Mapping[str, str | None]) -> None:
        """Apply and store the changes, and re-register the node. Raises InvalidRequestError."""
        ...


class TaskLogs(Protocol):
    """Reads the rotated logs of tasks."""

    def frames(
        self, logs_dir: str, task: str, kind: str, *, offset: int, origin: str, follow: bool
    ) -> AsyncIterator[StreamFrame]:
        """Stream `<task>.<kind>.<n>` as frames. With `follow`, send an empty frame after each idle second."""
        ...


RetainedLogs = Callable[[LogsRead], AsyncIterator[StreamFrame] | None]
"""Reads the logs of a garbage-collected allocation, or returns None if they are gone."""


class Endpoints:
    """The RPC handlers of one node."""

    def __init__(
        self,
        sync: AllocSync,
        garbage: GarbageCollector,
        metadata: NodeMetadata,
        clock: Clock,
        *,
        host_stats: Callable[[], Awaitable[HostStats]],
        alloc_root: Callable[[str], str],
        logs: TaskLogs,
        retained_logs: RetainedLogs | None = None,
        remote_exec: bool = True,
        devices: Devices | None = None,
        identity: NodeIdentityToken,
        checks: Callable[[str], dict[str, AllocCheckStatus]],
        tokens: TokenCheck,
    ) -> None:
        """alloc_root: returns an allocation's directory. remote_exec: False rejects all exec sessions.

        checks: returns an allocation's check results by ID.
        """
        self._sync = sync
        self._garbage = garbage
        self._metadata = metadata
        self._clock = clock
        self._host_stats = host_stats
        self._alloc_root = alloc_root
        self._logs = logs
        self._retained_logs = retained_logs
        self._remote_exec = remote_exec
        self._devices = devices or Devices()
        self._identity = identity
        self._checks = checks
        self._tokens = tokens

    def register(self, registry: Registry) -> None:
        """Register all handlers. Metadata and allocation requests wait until a restarted agent has restored its state."""
        registry.register(client.STATS, self.stats)
        registry.register_stream(client.MONITOR, self.monitor)
        registry.register(client.IDENTITY, self.identity)
        registry.register(client.RENEW_IDENTITY, self.renew_identity)
        restored = AfterRestore(registry, self._sync.restored, RESTORE_WAIT_S)
        restored.register(client.META, self.meta)
        restored.register(client.META_APPLY, self.meta_apply)
        restored.register(client.GARBAGE_COLLECT, self.collect)
        restored.register(client.ALLOC_STATS, self.alloc_stats)
        restored.register(client.ALLOC_CHECKS, self.alloc_checks)
        restored.register(client.ALLOC_WRITTEN_FILES, self._written_files)
        restored.register(client.ALLOC_GARBAGE_COLLECT, self.alloc_collect)
        restored.register(client.ALLOC_SIGNAL, self.alloc_signal)
        restored.register(client.ALLOC_RESTART, self.alloc_restart)
        restored.register_stream(client.ALLOC_EXEC, self.alloc_exec)
        restored.register_stream(client.ALLOC_PORT_FORWARD, self._port_forward)
        restored.register(client.LIST_FILES, self.files_list)
        restored.register(client.STAT_FILE, self.files_stat)
        restored.register_stream(client.CAT_FILE, self.files_cat)
        restored.register_stream(client.READ_FILE_AT, self.files_read_at)
        restored.register_stream(client.STREAM_FILE, self.files_stream)
        restored.register_stream(client.LOGS, self.files_logs)
        restored.register_stream(client.DISK, self.files_disk)

    # -- the node ---------------------------------------------------------------------------------

    async def stats(self, _context: object, request: NodeRead) -> Answer:
        """Client.Stats: host and device usage. The `allocations` flag adds per-allocation usage."""
        host = await self._host_stats()
        if measured := await self._devices.stats():
            host = msgspec.structs.replace(host, device_stats=measured)
        # The mount points of CSI volumes contain their IDs.
        disks = host.disk_stats or []
        shared = [d for d in disks if not re.search("/csi/.*/(staging|per-alloc)/", d.mountpoint)]
        if shared != disks and not (await self._resolve_permissions(request.token)).management:
            host = msgspec.structs.replace(host, disk_stats=shared)
        if not request.flags.get("allocations"):
            return _json(host)
        fields = {name: getattr(host, name) for name in host.__struct_fields__}
        uses = await self._alloc_uses(await self._resolve_permissions(request.token))
        return _json(HostAndAllocStats(**fields, allocations=uses))

    async def _resolve_permissions(self, token: str) -> Rights:
        """Resolve a token here, because a server that forwards a call checks only node:read."""
        if not self._tokens.required:
            return EVERYTHING
        principal = (await self._tokens.identify(token, newest=False, live=True)).principal
        return NOTHING if principal is None else principal.rights

    async def _alloc_uses(self, permissions: Rights) -> dict[str, AllocUse]:
        """Return the usage of the running tasks in the namespaces that the caller can read."""
        usage_by_alloc: dict[str, AllocUse] = {}
        for alloc_id, runner in sorted(self._sync.runners.items()):
            if not granted(("namespace:read-job",), permissions, runner.alloc.namespace):
                continue
            tasks = {
                name: _task_use(usage.resource_usage)
                for name, task in runner.tasks.items()
                if (usage := await task.stats()) and usage.resource_usage
            }
            if tasks:
                usage_by_alloc[alloc_id] = AllocUse(
                    cpu_mhz=sum(task.cpu_mhz for task in tasks.values()),
                    memory_bytes=sum(task.memory_bytes for task in tasks.values()),
                    tasks=tasks,
                )
        return usage_by_alloc

    async def meta(self, _context: object, _request: NodeRead) -> Answer:
        """Client.Meta: static, dynamic and effective metadata."""
        return self._meta_response()

    async def meta_apply(self, _context: object, request: ClientMetaApply) -> Answer:
        """Client.MetaApply: change the dynamic metadata."""
        await self._metadata.apply(request.meta)
        return self._meta_response()

    async def monitor(self, _context: object, request: MonitorRead, stream: Stream) -> None:
        """Client.Monitor: the log of this agent."""
        await log_reader.serve(request, stream)

    def _meta_response(self) -> Answer:
        return _json(
            NodeMetaResponse(
                meta=dict(self._metadata.merged),
                dynamic=dict(self._metadata.dynamic),
                static=dict(self._metadata.static),
            )
        )

    async def identity(self, _context: object, _request: NodeRead) -> Answer:
        """Client.Identity: the claims in the node's signed identity."""
        return _json({"Claims": self._identity.claims()})

    async def renew_identity(self, _context: object, _request: NodeRead) -> Answer:
        """Client.RenewIdentity: request a new node identity."""
        self._identity.renew()
        return _json({})

    async def collect(self, _context: object, _request: NodeRead) -> Answer:
        """Client.GarbageCollect: remove all terminal allocations."""
        await self._garbage.collect_all()
        return Answer()

    # -- an allocation ----------------------------------------------------------------------------

    async def alloc_stats(self, _context: object, request: NodeRead) -> Answer:
        """ClientAlloc.Stats: the resource usage of the running tasks. The `task` flag selects one."""
        runner = self._sync.runner(request.alloc_id)
        name = request.flags.get("task", "")
        tasks = {name: runner.task(name)} if name else runner.tasks
        now_ns = self._clock.now_ns()
        usages = await self._usages(runner.alloc, tasks)
        combined = total(u.resource_usage for u in usages.values() if u.resource_usage is not None)
        # Nomad returns an empty list for the allocation, and null for each task without devices.
        measured = [
            group
            for usage in usages.values()
            if usage.resource_usage is not None
            for group in usage.resource_usage.device_stats or ()
        ]
        combined = msgspec.structs.replace(combined, device_stats=measured)
        return _json(AllocResourceUsage(resource_usage=combined, tasks=usages, timestamp=now_ns))

    async def _usages(
        self, alloc: Allocation, tasks: Mapping[str, TaskRunner]
    ) -> dict[str, TaskResourceUsage]:
        usages: dict[str, TaskResourceUsage] = {}
        for name, runner in tasks.items():
            usage = await runner.stats()
            if usage is None:
                continue
            resources = task_env.task_resources(alloc, name)
            measured = await self._devices.task_stats(resources.devices if resources else None)
            if measured and usage.resource_usage is not None:
                with_devices = msgspec.structs.replace(usage.resource_usage, device_stats=measured)
                usage = msgspec.structs.replace(usage, resource_usage=with_devices)
            usages[name] = usage
        return usages

    async def alloc_checks(self, _context: object, request: NodeRead) -> Answer:
        """ClientAlloc.Checks: the newest result of each check of the allocation's services."""
        self._sync.runner(request.alloc_id)
        return _json(self._checks(request.alloc_id) or None)

    async def _written_files(self, _context: object, request: NodeRead) -> Answer:
        root = self._alloc_root(self._sync.runner(request.alloc_id).alloc.id)
        return _json(await asyncio.to_thread(written_files, root))

    async def alloc_collect(self, _context: object, request: NodeRead) -> Answer:
        """ClientAlloc.GarbageCollect: remove one terminal allocation."""
        if not await self._garbage.collect_one(request.alloc_id):
            raise DefiniteError(
                f'allocation "{request.alloc_id}" is not terminal and cannot be garbage collected'
            )
        return Answer()

    async def alloc_signal(self, _context: object, request: AllocSignal) -> Answer:
        """ClientAlloc.Signal."""
        await self._sync.runner(request.alloc_id).signal(request.signal, request.task)
        return _DONE

    async def alloc_restart(self, _context: object, request: AllocRestart) -> Answer:
        """ClientAlloc.Restart."""
        runner = self._sync.runner(request.alloc_id)
        await runner.restart(request.task, all_tasks=request.all_tasks)
        return _DONE

    async def alloc_exec(self, _context: object, request: ExecStart, stream: Stream) -> None:
        """ClientAlloc.Exec: run a command in a running task. Raises PermissionDeniedError if remote exec is disabled."""
        if not self._remote_exec:
            raise PermissionDeniedError
        runner = self._sync.runner(request.alloc_id)
        name = request.task
        if not name:
            if len(runner.tasks) != 1:
                raise InvalidRequestError("must provide task name")
            name = next(iter(runner.tasks))
        if name not in runner.tasks:
            raise NotFoundError(f'unknown task name "{name}"')
        task = runner.task(name)
        command = await task.action(request.action) if request.action else request.command
        if not command:
            raise InvalidRequestError("command is not present")

        def run(inputs: AsyncIterator[ExecInput]) -> AsyncIterator[ExecOutput]:
            return task.exec(command, tty=request.tty, inputs=inputs)

        await exec_session.serve(stream, run)

    async def _port_forward(
        self, _context: object, request: PortForwardStart, stream: Stream
    ) -> None:
        if not self._remote_exec:
            raise PermissionDeniedError("the node's configuration sets disable_remote_exec")

        def resolve() -> port_forward.Target:
            tasks = self._sync.runner(request.alloc_id).tasks.values()
            networks = [place_of(task.hooked, "") for task in tasks if task.is_running]
            return port_forward.target_of(networks, request.port)

        await port_forward.serve(stream, resolve)

    # -- files ------------------------------------------------------------------------------------

    def _files(self, alloc_id: str) -> AllocFiles:
        self._sync.runner(alloc_id)
        return AllocFiles(self._alloc_root(alloc_id))

    async def files_list(self, _context: object, request: FileRead) -> Answer:
        """FS.List."""
        return _json(await self._files(request.alloc_id).entries(request.path))

    async def files_stat(self, _context: object, request: FileRead) -> Answer:
        """FS.Stat."""
        return _json(await self._files(request.alloc_id).stat(request.path))

    async def files_cat(self, _context: object, request: FileRead, stream: Stream) -> None:
        """FS.Cat: the raw bytes of a file."""
        if not await self._is_unwritten_log(request):
            async for data in self._files(request.alloc_id).read(request.path):
                await stream.send(data)
        await stream.finish()

    async def _is_unwritten_log(self, request: FileRead) -> bool:
        """Whether the path is the first file of a task's log that has no files yet.

        Clients such as Airflow's operator read it while the task is pending, and fail on a 404.
        """
        log = re.fullmatch(r"/?alloc/logs/((.+)\.std(?:out|err))\.0", request.path)
        if log is None or log[2] not in self._sync.runner(request.alloc_id).tasks:
            return False
        try:
            files = await self._files(request.alloc_id).entries("alloc/logs")
        except NotFoundError:
            return True
        return all(file.name.rpartition(".")[0] != log[1] for file in files)

    async def files_disk(self, _context: object, request: NodeRead, stream: Stream) -> None:
        """FS.Disk: stream a terminal allocation's ephemeral disk to its replacement's node."""
        runner = self._sync.runner(request.alloc_id)
        if not runner.is_terminal:
            raise DefiniteError(f'allocation "{request.alloc_id}" is not terminal')
        root = self._alloc_root(request.alloc_id)
        await disk_migration.send_disk(stream, root, list(runner.tasks))

    async def files_read_at(self, _context: object, request: FileRead, stream: Stream) -> None:
        """FS.ReadAt: a byte range of a file."""
        files = self._files(request.alloc_id)
        async for data in files.read(request.path, offset=request.offset, limit=request.limit):
            await stream.send(data)
        await stream.finish()

    async def files_stream(self, _context: object, request: FileRead, stream: Stream) -> None:
        """FS.Stream: frames, or raw bytes when `plain`."""
        frames = self._files(request.alloc_id).stream(
            request.path, offset=request.offset, origin=request.origin, follow=request.follow
        )
        await _send_frames(stream, frames, plain=request.plain)

    async def files_logs(self, _context: object, request: LogsRead, stream: Stream) -> None:
        """FS.Logs: a task's output, frames or raw bytes."""
        try:
            await _send_frames(stream, self._live_logs(request), plain=request.plain)
        except NotFoundError:
            frames = self._retained_logs(request) if self._retained_logs else None
            if frames is None:
                raise
            await _send_frames(stream, frames, plain=request.plain)

    def _live_logs(self, request: LogsRead) -> AsyncIterator[StreamFrame]:
        runner = self._sync.runner(request.alloc_id)
        task = runner.tasks.get(request.task)
        if task is None:
            raise InvalidRequestError(f'unknown task name "{request.task}"')
        if task.state.started_at == ZERO_TIME and not task.state.restarts:
            raise NotFoundError(f'task "{request.task}" not started yet. No logs available')
        return self._logs.frames(
            f"{self._alloc_root(request.alloc_id)}/alloc/logs",
            request.task,
            request.type,
            offset=request.offset,
            origin=request.origin,
            follow=request.follow,
        )


async def _send_frames(stream: Stream, frames: AsyncIterator[StreamFrame], *, plain: bool) -> None:
    async for frame in frames:
        # A plain heartbeat is an empty chunk, which tells the API that the stream was accepted.
        await stream.send((frame.data or b"") if plain else msgspec.json.encode(frame))
    await stream.finish()


def _task_use(usage: ResourceUsage) -> TaskUse:
    return TaskUse(
        cpu_mhz=usage.cpu_stats.total_ticks if usage.cpu_stats else 0.0,
        memory_bytes=usage.memory_stats.held if usage.memory_stats else 0,
    )


def _json(value: Any) -> Answer:
    return Answer(body=msgspec.json.encode(value))
