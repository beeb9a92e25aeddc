"""Serve the RPCs for moving in and out, and load their code only when a node needs it."""

import asyncio
from collections.abc import Callable

import msgspec

from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.volume_contents import DigestRequest
from nomadpy.models.nodes.volume_transfer import (
    ComposeCopyRequest,
    ComposeProjectRequest,
    VolumeExportRequest,
)
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.methods import moving
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NotFoundError
lazy from nomadpy.agent.volumes.capture.node import Captures
lazy from nomadpy.agent.volumes.moving.digests import digest_directory
lazy from nomadpy.agent.volumes.moving.transfers import Transfers

_CONCURRENT_DIGESTS = 2
"""Large or hung volumes must not take all of the agent's threads."""


def serve_moving(
    registry: Registry,
    docker: Driver | None,
    volumes: HostVolumes,
    captures: Callable[[], Captures],
    guard: VolumeGuard,
) -> None:
    """Register the RPC handlers."""
    digest_slots = asyncio.Semaphore(_CONCURRENT_DIGESTS)

    def transfers() -> Transfers:
        return Transfers(docker, volumes, captures(), guard)

    async def describe(_context: object, request: ComposeProjectRequest) -> Answer:
        return Answer(body=msgspec.json.encode(await transfers().describe(request)))

    async def copy(_context: object, request: ComposeCopyRequest, stream: Stream) -> None:
        await transfers().copy(request, stream)

    async def export(_context: object, request: VolumeExportRequest, stream: Stream) -> None:
        await transfers().export(request, stream)

    async def digest(_context: object, request: DigestRequest) -> Answer:
        wanted = request.namespace, request.volume_id
        record = next((row for row in volumes.ready() if (row.namespace, row.id) == wanted), None)
        if record is None:
            raise NotFoundError("the volume is not available on this node")
        # A copy whose newer version is on another node says nothing about what was written.
        await guard.check(record)
        await digest_slots.acquire()
        scan = asyncio.get_running_loop().run_in_executor(
            None, digest_directory, record.path, request, SystemClock.monotonic
        )
        # The thread outlives a canceled call, and keeps its slot until it ends.
        scan.add_done_callback(lambda _: digest_slots.release())
        return Answer(body=msgspec.json.encode(await asyncio.shield(scan)))

    registry.register(moving.DIGEST_VOLUME, digest)
    registry.register(moving.COMPOSE_PROJECT, describe)
    registry.register_stream(moving.COPY_COMPOSE_DATA, copy)
    registry.register_stream(moving.EXPORT_VOLUMES, export)
