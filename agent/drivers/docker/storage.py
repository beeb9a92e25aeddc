"""Find where the daemon stores containers' files, and how much each container has written there."""

import os
import re
from typing import Any

from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.resources.disk_usage import used_bytes

_CONTAINERD_ROOT = "/var/lib/containerd"
_ANONYMOUS = re.compile(r"[0-9a-f]{64}")


def root_of(info: dict[str, Any]) -> str:
    """Return the directory of the writable layers. Blocks.

    With the containerd image store, they belong to the host's containerd, unless the daemon runs its own.
    """
    root = str(info.get("DockerRootDir") or "")
    has_snapshotter = "io.containerd.snapshotter" in str(info.get("DriverStatus"))
    if has_snapshotter and not os.path.isdir(f"{root}/containerd"):
        return _CONTAINERD_ROOT if os.path.isdir(_CONTAINERD_ROOT) else root
    return root


def is_anonymous(mount: dict[str, Any]) -> bool:
    """Return whether a container's mount is a volume that is deleted with it."""
    return mount.get("Driver") == "local" and bool(_ANONYMOUS.fullmatch(mount["Name"]))


async def stored_bytes(engine: DockerEngine, container: str) -> int:
    """Count the writable layer and the anonymous volumes, which are deleted with it. Raises DriverError and OSError."""
    details = await engine.inspect(container, size=True)
    total = max(0, int(details.get("SizeRw") or 0))
    for mount in details.get("Mounts") or ():
        if is_anonymous(mount) and os.geteuid() == 0:
            total += await used_bytes(mount["Source"])
    return total
