"""Flush the options of Docker's own volumes to disk.

Docker 20.10 writes a volume's `opts.json` without syncing it, and does not start if a power failure leaves that file empty.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import sync_path

log = logs.get(__name__)


@contextlib.asynccontextmanager
async def bind_volume(
    engine: DockerEngine, directory: str, labels: dict[str, str]
) -> AsyncIterator[dict[str, Any]]:
    """Yield a mount, without a target, of a temporary volume that binds a host directory. Raises EngineError and OSError."""
    options = {"type": "none", "o": "bind", "device": directory}
    volume = await engine.create_volume({"DriverOpts": options, "Labels": labels})
    try:
        await asyncio.to_thread(_flush, volume["Mountpoint"])
        # Without the options, Docker would replace a pruned volume with an ordinary one.
        driver = {"Name": "local", "Options": options}
        yield {
            "Type": "volume",
            "Source": volume["Name"],
            "VolumeOptions": {"DriverConfig": driver},
        }
    finally:
        try:
            await engine.remove_volume(volume["Name"])
        except EngineError as error:
            log.warning(
                "failed to remove a temporary volume", name=volume["Name"], reason=error.message
            )


async def flush_volume_options(engine: DockerEngine, container: str, body: dict[str, Any]) -> None:
    """Flush the options of any volumes that a create request defined. Raises EngineError and OSError."""
    if any(
        "DriverConfig" in mount.get("VolumeOptions", ())
        for mount in body["HostConfig"].get("Mounts", ())
    ):
        for mount in (await engine.inspect(container))["Mounts"]:
            if mount.get("Driver") == "local":
                await asyncio.to_thread(_flush, mount["Source"])


def _flush(mount_point: str) -> None:
    path = Path(mount_point).parent / "opts.json"
    try:
        sync_path(path)
    except FileNotFoundError:
        pass  # Podman has no such file, and a remote daemon's is on another host.
    except PermissionError:
        log.warning(
            "only root can sync a volume's options; Docker 20.10 may not start after a power failure in the next minute",
            path=str(path),
        )
