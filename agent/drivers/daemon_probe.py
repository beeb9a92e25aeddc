"""Check that a container engine can report on its containers."""

import asyncio

from nomadpy.agent.dependencies.base import Reading
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import DockerEngine

TIMEOUT_S = 20.0
"""For each request. A daemon that starts many containers concurrently can be slow."""
_NO_CONTAINERD = Reading(problem="Docker cannot reach containerd")


async def probe_daemon(engine: DockerEngine, title: str) -> Reading:
    """Ping the daemon. title: its name in a sentence."""
    if error := await _ping(engine):
        problem = f"{title} is not responding"
        return Reading(problem=problem, detail=error, exits=engine.dropped_waits)
    return Reading(exits=engine.dropped_waits)


async def probe_containerd(engine: DockerEngine) -> Reading:
    """Have Docker query containerd, without which it misses every exit. A failure of Docker itself does not count here."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            version = await engine.version()
    except TimeoutError:
        return Reading() if await _ping(engine) else _NO_CONTAINERD
    except DriverError:
        return Reading()
    # Docker lists containerd only if it responds. Other engines behind Docker's socket list neither name.
    components = {component.get("Name") for component in version.get("Components") or ()}
    is_missing = "Engine" in components and "containerd" not in components
    return _NO_CONTAINERD if is_missing else Reading()


async def _ping(engine: DockerEngine) -> str:
    """Return the error, or ""."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await engine.ping()
    except (DriverError, TimeoutError) as error:
        return str(error) or f"no response from {engine.endpoint} within {TIMEOUT_S:g}s"
    return ""
