"""Change the CPU and memory of a running container. Docker stores them, so they outlast a restart of the daemon."""

import asyncio
import math
from typing import Any

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.isolation import memory_limits

_CPU = ("CpuShares", "CpuPeriod", "CpuQuota")
_MEMORY = ("Memory", "MemorySwap", "MemoryReservation")


async def update_size(
    engine: DockerEngine, container: str, cgroups: list[str], limits: dict[str, Any]
) -> bool:
    """Apply the CPU and memory settings of a HostConfig, and return whether the memory limit changed.

    Raises DriverError. The CPU settings apply even if the memory limit cannot.
    """
    current = (await engine.inspect(container))["HostConfig"]

    async def apply(settings: dict[str, Any]) -> None:
        if any(current.get(name) != value for name, value in settings.items()):
            await engine.update(container, settings)

    await apply({name: limits[name] for name in _CPU if name in limits})
    size = {name: limits[name] for name in _MEMORY if name in limits}
    old_limit, new_limit = current.get("Memory") or math.inf, size.get("Memory", math.inf)
    if old_limit < new_limit == math.inf:
        raise DriverError("Docker cannot remove the memory limit of a running container")
    if new_limit < old_limit:
        await asyncio.to_thread(memory_limits.check_fits, cgroups, new_limit)
    if current.get("MemoryReservation") and "MemoryReservation" not in size:
        # In an update, 0 keeps the old value.
        size["MemoryReservation"] = new_limit
    await apply(size)
    return bool(new_limit != old_limit)
