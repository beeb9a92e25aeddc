"""Attach a container to a network namespace that Docker did not create.

Docker can start a container only in a new namespace, the host's, or another container's. So a helper container
enters the namespace, and the task's container shares the helper's network. The helper uses the task's image, runs
only a 200-byte program, and lives as long as the task's container.

| Part | What it is |
|---|---|
| name | `<task>-<allocation>-network` |
| program | opens `/nomadpy-netns`, enters it and waits forever; exits with the errno on failure |
| privileges | CAP_SYS_ADMIN, which setns requires, and no network |
"""

import asyncio
import os
import platform
import struct
from pathlib import Path
from typing import Any

from nomadpy.agent.alloc_dir.host_layout import is_noexec
from nomadpy.agent.alloc_dir.mount_stage import NETWORK_HELPER, MountStage
from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.agent.drivers.docker.container_config.labels import (
    container_labels,
    container_name,
    is_of,
)
from nomadpy.agent.drivers.docker.container_config.request import (
    name_options,
)
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.files.kept_containers import (
    find_container,
    is_reusable,
    with_digest,
)
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime.files.atomic_file import ensure_file

ENTER_TIMEOUT_S = 10.0
SUFFIX = "-network"
_POLL_S = 0.01
PROGRAM = "/nomadpy-join"
"""The path of the helper program in its container. The file is stored in the allocation directory."""
_NAMESPACE = "/nomadpy-netns"
_LOAD_ADDRESS = 0x400000
_HEADERS = 64 + 56

# fd = open("/nomadpy-netns", O_RDONLY); error = setns(fd, CLONE_NEWNET); if (error) exit(-error); for (;;) pause();
_CODE = {
    "x86_64": (
        62,
        "b802000000488d3d2a00000031f60f0589c7be00000040b8340100000f0585c0740bf7d889c7b83c0000000f05"
        "b8220000000f05ebf7",
    ),
    # The same with openat and ppoll, because this architecture lacks open and pause.
    "aarch64": (
        183,
        "600c809241020010020080d2080780d2010000d40100a8d2882180d2010000d4800000b4e00300cba80b80d2010000d4"
        "000080d2010080d2020080d2030080d2280980d2010000d4faffff17",
    ),
}


def helper_name(task: TaskConfig) -> str:
    """The container that holds the network of a task's container."""
    return f"{container_name(task)}{SUFFIX}"


def program(machine: str) -> bytes:
    """Return the helper's ELF executable. Raises DriverError for an unsupported architecture."""
    if machine not in _CODE:
        raise DriverError(
            f"containers cannot join a group network on {machine}: supported architectures are "
            f"{', '.join(_CODE)}"
        )
    number, code = _CODE[machine]
    text = bytes.fromhex(code) + _NAMESPACE.encode() + b"\0"
    size = _HEADERS + len(text)
    ident = b"\x7fELF" + bytes((2, 1, 1)) + bytes(9)
    executable, version, entry = 2, 1, _LOAD_ADDRESS + _HEADERS
    header = struct.pack(
        "<HHIQQQIHHHHHH", executable, number, version, entry, 64, 0, 0, 64, 56, 1, 0, 0, 0
    )
    load, read_and_run = 1, 5
    segment = struct.pack(
        "<IIQQQQQQ", load, read_and_run, 0, _LOAD_ADDRESS, _LOAD_ADDRESS, size, size, 0x1000
    )
    return ident + header + segment + text


async def open_network(
    engine: DockerEngine, task: TaskConfig, config: DockerTaskConfig, image: str
) -> str:
    """Start the helper in `task.network_namespace` and return its ID. Raises DriverError, leaving no helper behind.

    A kept container refers to its helper by ID, so that helper is restarted too.
    """
    name = helper_name(task)
    # Use a mount, because Docker's file copy API briefly mounts the namespace on the host.
    path = await asyncio.to_thread(_write_program, task)
    body, container = _body(task, config, image, path), ""
    if task.keeps_files:
        body = with_digest(body)
        kept = await find_container(engine, name, task.alloc_id)
        if kept and not kept["State"].get("Running") and await is_reusable(engine, kept, body):
            container = kept["Id"]
    if not container:
        await close_network(engine, task)
        container = await engine.create(name, body)
    try:
        await engine.start(container)
        async with asyncio.timeout(ENTER_TIMEOUT_S):
            await _wait_until_joined(engine, container, task.network_namespace)
    except BaseException as error:
        await engine.remove(container)
        if isinstance(error, TimeoutError):
            raise DriverError(
                f"container {name} did not join the group network within {ENTER_TIMEOUT_S:.0f} s",
                recoverable=True,
            ) from error
        raise
    return container


async def close_network(engine: DockerEngine, task: TaskConfig) -> None:
    """Remove a task's helper, if it exists."""
    try:
        facts = await engine.inspect(helper_name(task))
    except EngineError as error:
        if error.answer_status == 404:
            return
        raise
    if not is_of(facts["Config"]["Labels"], task.alloc_id):
        raise DriverError(
            f"container name {helper_name(task)} is in use by a container that this client did not create"
        )
    await engine.remove(str(facts["Id"]))


async def _wait_until_joined(engine: DockerEngine, container: str, namespace: str) -> None:
    """Return when the helper's process is in the namespace."""
    target_stat = await asyncio.to_thread(os.stat, namespace)
    while True:
        state = (await engine.inspect(container))["State"]
        if not state["Running"]:
            reason = state.get("Error") or os.strerror(int(state.get("ExitCode", 0)))
            raise DriverError(f"the container cannot join the group network: {reason}")
        try:
            actual = await asyncio.to_thread(os.stat, f"/proc/{state['Pid']}/ns/net")
        except FileNotFoundError:
            actual = None
        if actual is not None and actual.st_ino == target_stat.st_ino:
            return
        await asyncio.sleep(_POLL_S)


def _body(task: TaskConfig, config: DockerTaskConfig, image: str, path: str) -> dict[str, Any]:
    return {
        "Image": image,
        "Entrypoint": [PROGRAM],
        "Cmd": [],
        "User": "0:0",
        "WorkingDir": "/",
        "Hostname": config.hostname or task.hostname,
        "Labels": container_labels(task, []),
        "Healthcheck": {"Test": ["NONE"]},
        # As PID 1 it ignores all other signals, and a stopping daemon would wait for it.
        "StopSignal": "SIGKILL",
        "HostConfig": {
            "NetworkMode": "none",
            "Mounts": [
                {
                    "Type": "bind",
                    "Source": task.network_namespace,
                    "Target": _NAMESPACE,
                    "ReadOnly": True,
                },
                {"Type": "bind", "Source": path, "Target": PROGRAM, "ReadOnly": True},
            ],
            "CapDrop": ["ALL"],
            "CapAdd": ["SYS_ADMIN"],
            "SecurityOpt": ["no-new-privileges"],
            "LogConfig": {"Type": "none", "Config": {}},
            "RestartPolicy": {"Name": ""},
            **name_options(config),
        },
    }


def _write_program(task: TaskConfig) -> str:
    """Write the helper program to the allocation directory, and return its path."""
    directory = os.path.join(os.path.dirname(task.paths.alloc.rstrip("/")), STATE_DIR)
    os.makedirs(directory, exist_ok=True)
    path = os.path.join(directory, f"{task.task}.join")
    if is_noexec(directory):
        path = MountStage(task.paths.task, NETWORK_HELPER).new_path()
    ensure_file(Path(path), program(platform.machine()), 0o500, fsync=False)
    return path
