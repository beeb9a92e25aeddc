"""Serve the RPCs for moving in and out, and load their code only when a node needs it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.volume_transfer import (
    ComposeCopyRequest,
    ComposeProjectRequest,
    VolumeExportRequest,
)
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.methods import moving

if TYPE_CHECKING:
    from nomadpy.agent.volumes.capture.node import Captures
    from nomadpy.agent.volumes.moving.transfers import Transfers


def serve_moving(
    registry: Registry,
    docker: Driver | None,
    volumes: HostVolumes,
    captures: Callable[[], Captures],
    guard: VolumeGuard,
) -> None:
    """Register the RPC handlers."""

    def transfers() -> Transfers:
        from nomadpy.agent.volumes.moving.transfers import Transfers

        return Transfers(docker, volumes, captures(), guard)

    async def describe(_context: object, request: ComposeProjectRequest) -> Answer:
        return Answer(body=msgspec.json.encode(await transfers().describe(request)))

    async def copy(_context: object, request: ComposeCopyRequest, stream: Stream) -> None:
        await transfers().copy(request, stream)

    async def export(_context: object, request: VolumeExportRequest, stream: Stream) -> None:
        await transfers().export(request, stream)

    registry.register(moving.COMPOSE_PROJECT, describe)
    registry.register_stream(moving.COPY_COMPOSE_DATA, copy)
    registry.register_stream(moving.EXPORT_VOLUMES, export)
