"""Copy Compose data into volumes, and export volumes. The work lasts only as long as its caller's stream."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Protocol, runtime_checkable

import msgspec
from msgspec.structs import replace

from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.volumes.backups import replace_files
from nomadpy.agent.volumes.backups.point_in_time import PAUSE_LIMIT_S
from nomadpy.agent.volumes.backups.quiesce import quiesced
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.node import Captures, checked_path
from nomadpy.agent.volumes.capture.process import start_worker
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.agent.volumes.moving import archive_worker, copy_worker
from nomadpy.agent.volumes.moving.archive_worker import Message
from nomadpy.agent.volumes.moving.compose_project import describe_project
from nomadpy.models.nodes.compose_project import ComposeData, ComposeProject
from nomadpy.models.nodes.volume_transfer import (
    KEEP_ALIVE_S,
    MAX_EXPORTED_VOLUMES,
    ComposeCopyRequest,
    ComposeProjectRequest,
    TransferEvent,
    VolumeExportRequest,
)
from nomadpy.rpc.caller import Stream
from nomadpy.runtime import logs
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.task_owner import Tasks

log = logs.get(__name__)

_Send = Callable[[TransferEvent, bytes], Awaitable[None]]


@runtime_checkable
class HasInventory(Protocol):
    """A driver whose engine also has containers and volumes that are not the cluster's."""

    async def inventory(self) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
        """Return all of the engine's containers and volumes. Raises DriverError."""
        ...


class Transfers:
    """Methods raise NomadError."""

    def __init__(
        self, docker: Driver | None, volumes: HostVolumes, captures: Captures, guard: VolumeGuard
    ) -> None:
        self._docker = docker
        self._volumes = volumes
        self._captures = captures
        self._guard = guard

    async def describe(self, request: ComposeProjectRequest) -> ComposeProject:
        """Return what a Compose project has on this host."""
        if not request.project:
            raise InvalidRequestError("specify the Compose project with ?project=")
        if not isinstance(self._docker, HasInventory):
            return ComposeProject()
        containers, volumes = await self._docker.inventory()
        describe = partial(describe_project, change_times=request.change_times)
        try:
            return await asyncio.to_thread(describe, request.project, containers, volumes)
        except OSError as error:
            raise DefiniteError(f"cannot read the project's data: {error}") from error

    async def copy(self, request: ComposeCopyRequest, stream: Stream) -> None:
        """Fill an empty volume in one step, once a complete copy is on disk."""
        async with _events(stream) as send:
            data = await self._stopped_data(request)
            volume = self._volumes.available(request.volume_id)
            is_name = request.file_name not in ("", ".", "..") and "/" not in request.file_name
            if (data.kind == "file") != is_name:
                raise InvalidRequestError("a file, and only a file, needs a plain file_name")
            source = await asyncio.to_thread(checked_path, data.path)
            async with self._captures.staging() as staging:
                if (await asyncio.to_thread(staging.resolve)).is_relative_to(source):
                    raise CopyError(f"{source} contains this node's volumes")
                target = staging / "copy"
                job = copy_worker.Job(
                    source=str(source),
                    target=str(target),
                    file_name=request.file_name if is_name else "",
                )
                async with start_worker(copy_worker.__name__, job) as worker:
                    done = await worker.result(TransferEvent)
                await self._stopped_data(request)
                await self._volumes.fill(volume.id, str(target))
            log.info("Compose data copied", volume_id=volume.id, source=data.source)
            await send(replace(done, volume_id=volume.id), b"")

    async def export(self, request: VolumeExportRequest, stream: Stream) -> None:
        """Send the volumes as they were at one moment. Unlike a backup, this never settles for less."""
        if not 0 < len(request.volume_ids) <= MAX_EXPORTED_VOLUMES:
            raise InvalidRequestError(f"specify from 1 to {MAX_EXPORTED_VOLUMES} volume_ids")
        records = [self._volumes.available(key) for key in dict.fromkeys(request.volume_ids)]
        async with _events(stream) as send, contextlib.AsyncExitStack() as stack:
            paths = {}
            for record in records:
                await self._guard.check(record)
                paths[record.id] = str(await asyncio.to_thread(checked_path, record.path))
                if await asyncio.to_thread(replace_files.is_incomplete, Path(record.path)):
                    raise CopyError(f'a restore of volume "{record.name}" did not finish')
            users = [user for record in records for user in self._captures.users(record)]
            job = archive_worker.Job(
                paths=paths,
                unused=[record.id for record in records if not self._captures.users(record)],
                staging=str(await stack.enter_async_context(self._captures.staging())),
                pause_limit_s=PAUSE_LIMIT_S,
            )
            tasks = dict.fromkeys(task for user in users for task in user.tasks.values())
            async with quiesced(tasks):
                worker = await stack.enter_async_context(start_worker(archive_worker.__name__, job))
                captured = await worker.result(Message, partial(self._captures.pause, records))
            await send(*captured)
            for record in records:
                while (result := await worker.result(Message)).event.kind == "data":
                    await send(*result)
                log.info("host volume exported", volume_id=record.id)
                await send(*result)

    async def _stopped_data(self, request: ComposeCopyRequest) -> ComposeData:
        """Only what Docker lists for the project can be copied, never a path of the caller's choosing."""
        project = await self.describe(ComposeProjectRequest(project=request.project))
        data = next((item for item in project.data if item.source == request.source), None)
        if data is None:
            raise NotFoundError(f'the project "{request.project}" has no "{request.source}" here')
        if data.problem:
            raise DefiniteError(data.problem)
        if data.writers:
            raise DefiniteError(f"{', '.join(data.writers)} is running, and can write to it")
        return data


@contextlib.asynccontextmanager
async def _events(stream: Stream) -> AsyncIterator[_Send]:
    """Provide a way to send events, and keep the stream alive between them."""
    sending = asyncio.Lock()
    background = Tasks()

    async def send(event: TransferEvent, data: bytes) -> None:
        async with sending:
            await stream.send(msgspec.json.encode(event) + b"\n" + data)

    async def keep_alive() -> None:
        with contextlib.suppress(NomadError):
            while True:
                await asyncio.sleep(KEEP_ALIVE_S)
                await send(TransferEvent(), b"")

    background.start(keep_alive(), name="volume transfer")
    try:
        yield send
    except (CopyError, OSError) as error:
        raise DefiniteError(str(error)) from error
    finally:
        await background.close()
