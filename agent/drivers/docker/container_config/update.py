"""Change the CPU and memory of a running container. Docker stores them, so they outlast a restart of the daemon."""

from __future__ import annotations

import asyncio
import math
from typing import Any

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.isolation import memory_limits

_SIZE = ("Memory", "MemorySwap", "MemoryReservation", "CpuShares", "CpuPeriod", "CpuQuota")


async def update_size(
    engine: DockerEngine, container: str, cgroups: list[str], limits: dict[str, Any]
) -> bool:
    """Apply the CPU and memory settings of a HostConfig, and return whether the memory limit changed.

    Raises DriverError.
    """
    current = (await engine.inspect(container))["HostConfig"]
    size = {name: limits[name] for name in _SIZE if name in limits}
    old_limit, new_limit = current.get("Memory") or math.inf, size.get("Memory", math.inf)
    if old_limit < new_limit == math.inf:
        raise DriverError("Docker cannot remove the memory limit of a running container")
    if new_limit < old_limit:
        await asyncio.to_thread(memory_limits.check_fits, cgroups, new_limit)
    if current.get("MemoryReservation") and "MemoryReservation" not in size:
        # In an update, 0 keeps the old value.
        size["MemoryReservation"] = new_limit
    if any(current.get(name) != value for name, value in size.items()):
        await engine.update(container, size)
    return bool(new_limit != old_limit)
