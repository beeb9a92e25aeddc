"""Report the data that Docker Compose keeps on this host."""

from __future__ import annotations

from typing import Any, Protocol, runtime_checkable

import msgspec

from nomadpy.agent.drivers.base import Driver
from nomadpy.models.calls import Inspect
from nomadpy.models.cluster.agent import ComposeVolume
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext

_PROJECT = "com.docker.compose.project"
_KEY = "com.docker.compose.volume"


@runtime_checkable
class ListsVolumes(Protocol):
    """A driver whose engine has volumes of its own."""

    async def volumes_with(self, label: str) -> list[dict[str, Any]]:
        """Return the engine's description of each volume with a label. Raises DriverError."""
        ...


async def list_compose_volumes(
    docker: Driver | None, _context: CallContext, _request: Inspect
) -> Answer:
    """Serve Client.ComposeVolumes."""
    listed: list[dict[str, Any]] = []
    if isinstance(docker, ListsVolumes):
        listed = await docker.volumes_with(_PROJECT)
    volumes = [
        ComposeVolume(
            name=row["Name"], project=row["Labels"][_PROJECT], key=row["Labels"].get(_KEY, "")
        )
        for row in listed
    ]
    return Answer(body=msgspec.json.encode(volumes))
