"""Check that a container engine can report on its containers."""

from __future__ import annotations

import asyncio

from nomadpy.agent.dependencies.base import Reading
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import DockerEngine

TIMEOUT_S = 20.0
"""For each request. A daemon that starts many containers at once can be slow."""


async def probe_daemon(engine: DockerEngine, title: str, *, with_containerd: bool) -> Reading:
    """Ping the daemon. with_containerd: also have Docker query containerd, without which it misses every exit."""
    problem, detail = "", ""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await engine.ping()
    except (DriverError, TimeoutError) as error:
        problem = f"{title} is not responding"
        detail = str(error) or f"no response from {engine.endpoint} within {TIMEOUT_S:g}s"
    if with_containerd and not problem and not await reaches_containerd(engine):
        problem = f"{title} cannot reach containerd"
    return Reading(problem=problem, detail=detail, exits=engine.dropped_waits)


async def reaches_containerd(engine: DockerEngine) -> bool:
    """Docker lists containerd's version only if containerd responds. Other engines behind its socket have no containerd."""
    try:
        async with asyncio.timeout(TIMEOUT_S):
            version = await engine.version()
    except (DriverError, TimeoutError):
        return False
    components = {component.get("Name") for component in version.get("Components") or ()}
    return "containerd" in components or "Engine" not in components
