"""Create and remove a task's containers, which an earlier attempt or agent process may have left under the same name."""

import asyncio
from typing import Any

from nomadpy.agent.drivers.base import (
    DriverError,
    TaskConfig,
)
from nomadpy.agent.drivers.docker import join as docker_join
from nomadpy.agent.drivers.docker.container_config.labels import container_name, is_ours
from nomadpy.agent.drivers.docker.engine import (
    DockerEngine,
    EngineError,
)
from nomadpy.agent.drivers.docker.files.kept_containers import (
    Details,
    find_container,
    kill,
    predecessor_name,
    remove_saved_files,
)
from nomadpy.runtime import logs

log = logs.get(__name__)

_REMOVE_TIMEOUT_S = 30.0


def joins_processes(task: TaskConfig) -> bool:
    """Whether the task joins another container's PID namespace. It cannot start while that one restarts, so it must retry."""
    return str(task.config.get("pid_mode")).startswith("container:")


async def create_named(
    engine: DockerEngine, task: TaskConfig, body: dict[str, Any], attempts: int
) -> str:
    """Create the container, first removing one with the same name if it belonged to this task."""
    name = container_name(task)
    for attempt in range(max(1, attempts)):
        try:
            return await engine.create(name, body)
        except EngineError as error:
            if error.answer_status != 409:
                raise DriverError(
                    f"Failed to create container: {error.message}",
                    recoverable=error.recoverable or joins_processes(task),
                ) from error
            log.info("container name is already in use", name=name, attempt=attempt)
            await _free_name(engine, name, task)
    raise DriverError(f"container name {name} is still in use", recoverable=True)


async def _free_name(engine: DockerEngine, name: str, task: TaskConfig) -> None:
    try:
        facts = await engine.inspect(name)
    except EngineError as error:
        if error.answer_status == 404:
            return
        raise
    if not is_ours(facts["Config"]["Labels"], task):
        raise DriverError(
            f"container name {name} is in use by a container that this client did not create"
        )
    await engine.remove(str(facts["Id"]))


async def remove_quietly(engine: DockerEngine, container: str) -> None:
    """Clean up after a failed start. If that fails, the container is removed when its name is next needed."""
    try:
        async with asyncio.timeout(_REMOVE_TIMEOUT_S):
            await engine.remove(container)
    except (DriverError, TimeoutError) as error:
        reason = str(error) or f"timed out after {_REMOVE_TIMEOUT_S:g} s"
        log.warning("failed to remove container", container=container[:12], reason=reason)


async def remove_named(
    engine: DockerEngine,
    alloc_id: str,
    task: str,
    *,
    include_task: bool = True,
    include_kept: bool = False,
) -> bool:
    """Remove a task's container and its network helper by name. include_kept: also what holds its earlier files.

    Returns whether the task's container was running.
    """
    was_running = False
    name = f"{task}-{alloc_id}"
    names = [name, f"{name}{docker_join.SUFFIX}"]
    if include_kept:
        names.append(predecessor_name(alloc_id, task))
    for container in names:
        if facts := await find_container(engine, container, alloc_id):
            was_running = was_running or (container == name and bool(facts["State"].get("Running")))
            if container != name or include_task or was_running:
                await engine.remove(str(facts["Id"]))
    if include_kept:
        await remove_saved_files(engine, f"{alloc_id}/{task}")
    return was_running


async def stop_named(engine: DockerEngine, alloc_id: str, task: str) -> Details | None:
    """Kill a task's container and its network helper without removing them. Returns the container, if there is one."""
    name = f"{task}-{alloc_id}"
    container = await find_container(engine, name, alloc_id)
    helper = await find_container(engine, f"{name}{docker_join.SUFFIX}", alloc_id)
    for details in filter(None, (container, helper)):
        await kill(engine, details)
    return container
