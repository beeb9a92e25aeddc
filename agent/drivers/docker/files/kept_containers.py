"""Restart a task in its stopped container, so that the files outside its mounts survive.

Docker cannot change a container. If a start needs a different one, such as for a new environment, the stopped container is
committed to an untagged image, and its successor is created from that. The stopped container is removed last, so the files
survive a crash at any step.
"""

import asyncio
import hashlib
import json
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.base import TaskConfig, TaskPaths
from nomadpy.agent.drivers.docker.container_config.labels import container_name, is_of
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.policy import LABEL_PREFIX
from nomadpy.agent.drivers.docker.storage import is_anonymous
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import ensure_file

log = logs.get(__name__)

Details = dict[str, Any]
"""The result of inspecting a container."""

MAX_LAYERS = 100
"""Each commit adds a layer, and Docker allows 125. From this many, the files are merged into one layer."""
FILES_LABEL = f"{LABEL_PREFIX}files_of"
"""Holds the task ID, on a kept container and on the images with its files."""
_REQUEST_LABEL = f"{LABEL_PREFIX}request_digest"
_BASE_LABEL = f"{LABEL_PREFIX}base_image"
_RESIZABLE = ("Memory", "MemoryReservation", "CpuShares", "CpuQuota")
_SHARED_NAMESPACES = ("NetworkMode", "PidMode", "IpcMode")
_IMAGE_DEFAULTS = ("User", "WorkingDir", "Healthcheck", "StopSignal", "Shell", "Volumes")
_KILL_TIMEOUT_S = 30.0


def predecessor_name(alloc_id: str, task: str) -> str:
    """Return the name that a stopped container has while its successor is created."""
    return f"{task}.previous-{alloc_id}"


async def find_container(engine: DockerEngine, name: str, alloc_id: str) -> Details | None:
    """Inspect the allocation's container with this name, if it has one."""
    try:
        details = await engine.inspect(name)
    except EngineError as error:
        if error.answer_status == 404:
            return None
        raise
    return details if is_of(details["Config"]["Labels"], alloc_id) else None


async def find_kept(engine: DockerEngine, task: TaskConfig) -> Details | None:
    """Return the container with the task's files, after finishing or undoing an interrupted replacement."""
    name = container_name(task)
    current = await find_container(engine, name, task.alloc_id)
    previous = await find_container(
        engine, predecessor_name(task.alloc_id, task.task), task.alloc_id
    )
    if previous is not None and current is None:
        await engine.rename(previous["Id"], name)
        current = previous
    elif previous is not None:
        await engine.remove(previous["Id"], volumes=False)
    return None if current is None or current["State"].get("Dead") else current


def base_image(details: Details) -> str:
    """Return the ID of the image that a container's task was first started from."""
    return str((details["Config"].get("Labels") or {}).get(_BASE_LABEL) or details["Image"])


def with_digest(body: dict[str, Any]) -> dict[str, Any]:
    """Label a create request, so that `is_reusable` can compare it with a later one."""
    digest = hashlib.sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()
    return {**body, "Labels": {**body["Labels"], _REQUEST_LABEL: digest}}


async def is_reusable(engine: DockerEngine, details: Details, body: dict[str, Any]) -> bool:
    """Return whether starting a stopped container has the effect of a request from `with_digest`."""
    actual, wanted = details["HostConfig"], body["HostConfig"]
    if details["Config"]["Labels"].get(_REQUEST_LABEL) != body["Labels"][_REQUEST_LABEL]:
        return False
    if any(actual.get(limit) not in (0, None, wanted.get(limit)) for limit in _RESIZABLE):
        return False
    for mode in _SHARED_NAMESPACES:
        kind, _, owner = str(actual.get(mode)).partition(":")
        # Docker stores the owner's ID, which changes when that container is replaced.
        if kind == "container" and not await _exists(engine, owner):
            return False
    return True


async def _exists(engine: DockerEngine, container: str) -> bool:
    try:
        await engine.inspect(container)
    except EngineError as error:
        if error.answer_status == 404:
            return False
        raise
    return True


async def reuse_or_create(
    engine: DockerEngine,
    task: TaskConfig,
    body: dict[str, Any],
    create: Callable[[dict[str, Any]], Awaitable[str]],
) -> str:
    """Return the ID of a stopped container that matches the request and has the task's files. Raises DriverError."""
    labels = {**body["Labels"], FILES_LABEL: task.id, _BASE_LABEL: body["Image"]}
    body = with_digest({**body, "Labels": labels})
    kept = await find_kept(engine, task)
    if kept is None:
        return await create(body)
    await kill(engine, kept)
    if await is_reusable(engine, kept, body):
        return str(kept["Id"])
    log.info("moving files to a changed container", task=task.id, container=kept["Id"][:12])
    base = await engine.image(body["Image"]) or {}
    layers = ((await engine.image(kept["Image"]) or {}).get("RootFS") or {}).get("Layers") or ()
    save = engine.flatten if len(layers) >= MAX_LAYERS else engine.commit
    image = await save(kept["Id"], {FILES_LABEL: task.id})
    await engine.rename(kept["Id"], predecessor_name(task.alloc_id, task.task))
    container = await create(successor_request(body, kept, base.get("Config") or {}, image))
    await engine.remove(kept["Id"], volumes=False)
    await remove_saved_files(engine, task.id)
    return container


def successor_request(
    body: dict[str, Any], kept: Details, base: dict[str, Any], image: str
) -> dict[str, Any]:
    """Return the request for an image with a container's files. base: the original image's configuration.

    A committed image has the settings of its container, and a flattened one has none, so the request repeats the original's.
    """
    keys = _IMAGE_DEFAULTS if body.get("Entrypoint") else (*_IMAGE_DEFAULTS, "Entrypoint", "Cmd")
    request = {key: base[key] for key in keys if base.get(key)} | body | {"Image": image}
    # The image's exposed ports are left out, because Docker rejects them in a request that joins another container's network.
    request["Labels"] = (base.get("Labels") or {}) | body["Labels"]
    request.setdefault("User", "0" if kept["Config"].get("User") else "")
    # A name without a value removes the variable.
    stale = [entry.partition("=")[0] for entry in kept["Config"].get("Env") or ()]
    entries = (*stale, *(base.get("Env") or ()), *body.get("Env", ()))
    env = {entry.partition("=")[0]: entry for entry in entries}
    request["Env"] = [entry for entry in env.values() if entry != "PATH"]
    if any(map(is_anonymous, kept.get("Mounts") or ())):
        host = body["HostConfig"]
        # A request for an anonymous volume would replace the inherited one.
        mounts = [row for row in host["Mounts"] if row["Type"] != "volume" or row.get("Source")]
        request["HostConfig"] = {**host, "Mounts": mounts, "VolumesFrom": [kept["Id"]]}
    return request


async def kill(engine: DockerEngine, details: Details) -> None:
    """Kill a container if it is running, and wait for it to exit. Raises DriverError and TimeoutError."""
    if not details["State"].get("Running"):
        return
    try:
        await engine.kill(details["Id"], "SIGKILL")
        async with asyncio.timeout(_KILL_TIMEOUT_S):
            await engine.wait(details["Id"])
    except EngineError as error:
        if error.answer_status not in (404, 409):
            raise


async def remove_saved_files(engine: DockerEngine, task_id: str) -> None:
    """Remove the images with a task's files that no container uses. Raises DriverError."""
    images = await engine.images_with(f"{FILES_LABEL}={task_id}")
    # A user's own `docker commit` copies the label, but has a tag.
    remaining = [row for row in images if set(row.get("RepoTags") or ()) <= {"<none>:<none>"}]
    while remaining:
        parents = {row.get("ParentId") for row in remaining}
        for leaf in [row for row in remaining if row["Id"] not in parents]:
            remaining.remove(leaf)
            try:
                await engine.remove_image(leaf["Id"], prune=False)
            except EngineError as error:
                if error.answer_status != 409:
                    raise


class LastStart:
    """The start time of a task's stopped container, which tells a new start from the one before. Methods block."""

    def __init__(self, paths: TaskPaths) -> None:
        root, task = os.path.split(os.path.normpath(paths.task))
        self._path = Path(root, STATE_DIR, f"{task}.docker-kept")

    def save(self, details: Details) -> None:
        """Record the container's latest start. Raises OSError."""
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        ensure_file(self._path, _start_of(details), 0o600)

    def is_latest(self, details: Details) -> bool:
        """Return whether the container has not been started since `save`. Raises OSError."""
        try:
            return self._path.read_bytes() == _start_of(details)
        except FileNotFoundError:
            return False


def _start_of(details: Details) -> bytes:
    return str(details["State"].get("StartedAt")).encode()
