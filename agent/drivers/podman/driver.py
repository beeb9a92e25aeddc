"""The `podman` driver: sends each task to the Podman service that its `socket` option names.

The code that talks to Podman is imported only on nodes that have a socket or a `podman` task.
"""

import asyncio
import os
import re
from collections.abc import AsyncIterator
from typing import Any

import msgspec

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.agent.drivers.base import (
    ContainerStore,
    DriverError,
    DriverFingerprint,
    ExecInput,
    ExecOutput,
    ExitResult,
    Preparing,
    Started,
    TaskConfig,
    TaskHandle,
    TaskNotFoundError,
    TaskPaths,
)
from nomadpy.agent.drivers.cleanup import ContainerOwner
from nomadpy.agent.drivers.config_schema import decode, seconds
from nomadpy.agent.drivers.docker.container_config.mounts import SEEN, writable_sources
from nomadpy.agent.drivers.docker.network import port_map
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig
from nomadpy.agent.drivers.podman import translation
from nomadpy.agent.drivers.podman.config import (
    DEFAULT_SOCKET,
    PodmanPolicy,
    PodmanTaskConfig,
    Socket,
)
from nomadpy.models.nodes.stats import ResourceUsage
from nomadpy.runtime.clock import Clock
lazy from nomadpy.agent.drivers.podman.service import PodmanService

_NAME = re.compile(r"[\w-]{1,64}", re.ASCII)


class PodmanDriver:
    """Runs containers on one or more Podman services. See Driver for its methods."""

    name = "podman"
    host_keys = frozenset(("devices", "volumes"))
    joins_networks = True

    def __init__(
        self, clock: Clock, policy: PodmanPolicy, *, state_dir: str = "", **more: Any
    ) -> None:
        """state_dir, more: see DockerDriver. Raises ValueError for an invalid policy."""
        _check_policy(policy)
        self._clock = clock
        self._policy = policy
        self._state_dir = state_dir
        self._driver_options = more
        sockets = policy.socket or [Socket(socket_path=policy.socket_path or _default_path())]
        self._paths = {entry.name: _path_of(entry.socket_path) for entry in sockets}
        self._default = DEFAULT_SOCKET if DEFAULT_SOCKET in self._paths else sockets[0].name
        self._services: dict[str, PodmanService] = {}
        self._socket_of: dict[str, str] = {}
        # The sockets of tasks that were started or recovered, successfully or not, and not purged since.
        self._unpurged: dict[str, str] = {}

    def seen(self, paths: TaskPaths) -> TaskPaths:  # noqa: ARG002
        """See HasOwnFiles."""
        return SEEN

    def ports_inside(self, config: dict[str, Any]) -> dict[str, int]:
        """See MapsPorts."""
        mode = str(config.get("network_mode") or "").replace("task:", "container:")
        return port_map({"image": "", "network_mode": mode, "port_map": config.get("port_map")})

    async def fingerprint(self) -> DriverFingerprint:
        """Report the driver as healthy while any socket responds. Each socket has attributes of its own."""
        results = await asyncio.gather(*map(self._describe, self._paths))
        errors = [result for result in results if isinstance(result, str)]
        if len(errors) == len(results):
            return DriverFingerprint(detected=False, healthy=False, description="; ".join(errors))
        attributes: dict[str, str] = {}
        for name, described in zip(self._paths, results, strict=True):
            values = {"health": "unhealthy"} if isinstance(described, str) else described
            attributes |= {f"driver.podman.{name}.{key}": value for key, value in values.items()}
            if name == self._default:
                attributes |= {f"driver.podman.{key}": value for key, value in values.items()}
        return DriverFingerprint(
            detected=True,
            healthy=True,
            description="; ".join(errors) or "Healthy",
            attributes=attributes,
        )

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        services = Dependency(
            name=self.name,
            title="Podman",
            fix="Run `systemctl status podman.socket podman` on the host, as the socket's user.",
            probe=self._probe,
        )
        return [services]

    async def _probe(self) -> Reading:
        """Each socket fails separately, so only its own tasks become unknown."""
        services = list(self._services.values())
        readings = await asyncio.gather(*(service.probe() for service in services))
        alloc_ids = {
            task_id.partition("/")[0]
            for service, reading in zip(services, readings, strict=True)
            if reading.problem
            for task_id in service.task_ids()
        }
        return msgspec.structs.replace(
            next((reading for reading in readings if reading.problem), Reading()),
            alloc_ids=tuple(sorted(alloc_ids)),
            exits=sum(reading.exits for reading in readings),
        )

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return every error in a task's config."""
        errors = translation.config_errors(config)
        if (name := self._socket_name(config)) not in self._paths:
            errors.append(
                f"socket {name!r} is not configured on this node: use one of"
                f' {", ".join(self._paths)}, or add it to plugin "podman"'
            )
        return errors

    async def make_ready(self, task: TaskConfig, preparing: Preparing) -> TaskConfig:
        """See MakesReady."""
        return await self._service(self._checked_socket(task)).make_ready(task, preparing)

    async def start(self, task: TaskConfig) -> Started:
        """Create and start the container."""
        name = self._unpurged[task.id] = self._checked_socket(task)
        started = await self._service(name).start(task)
        self._socket_of[task.id] = name
        started.handle.state["socket"] = name
        return started

    async def recover(self, handle: TaskHandle, task: TaskConfig) -> None:
        """Find the container on the socket that started it."""
        name = handle.state.get("socket") or self._socket_name(task.config)
        if name not in self._paths:
            raise TaskNotFoundError(f"socket {name!r} of task {task.id} is no longer configured")
        self._unpurged[task.id] = name
        await self._service(name).recover(handle, task)
        self._socket_of[task.id] = name

    async def wait(self, task_id: str) -> ExitResult:
        """Wait for the container to exit."""
        return await self._find(task_id).wait(task_id)

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """Signal the container, and kill it after timeout_s."""
        await self._find(task_id).stop(task_id, signal=signal, timeout_s=timeout_s)

    async def signal(self, task_id: str, signal: str) -> None:
        """Signal the container's first process."""
        await self._find(task_id).signal(task_id, signal)

    async def destroy(self, task_id: str) -> None:
        """Remove the container. One that this agent process does not know may be on any socket."""
        name = self._socket_of.pop(task_id, None)
        for socket_name in [name] if name else self._present():
            await self._service(socket_name).destroy(task_id)

    async def purge_task(self, task_id: str, paths: TaskPaths) -> None:
        """See PurgesTasks."""
        known = self._unpurged.get(task_id)
        for name in [known] if known else self._present():
            await self._service(name).purge_task(task_id, paths)
        self._unpurged.pop(task_id, None)

    async def sweep_containers(self, owner: ContainerOwner) -> None:
        """See SweepsContainers."""
        for name in self._present():
            await self._service(name).sweep_containers(owner)

    def writable_sources(self, task: TaskConfig) -> list[str]:
        """See MountsVolumes."""
        config = translation.docker_config(decode(task.config, PodmanTaskConfig), task.alloc_id)
        return writable_sources(decode(config, DockerTaskConfig))

    async def stats(self, task_id: str) -> ResourceUsage:
        """Return the container's resource usage."""
        return await self._find(task_id).stats(task_id)

    def container_stores(self) -> list[ContainerStore]:
        """See StoresContainerFiles."""
        return list(self._services.values())

    def cgroups_of(self, task_id: str) -> list[str]:
        """See UsesCgroups."""
        return self._find(task_id).cgroups_of(task_id) if task_id in self._socket_of else []

    def exec(
        self, task_id: str, command: list[str], *, tty: bool, inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a program inside the container."""
        return self._find(task_id).exec(task_id, command, tty=tty, inputs=inputs)

    async def end_strays(self, alloc_id: str, root: str) -> int:
        """See EndsStrays."""
        return sum(
            [await self._service(name).end_strays(alloc_id, root) for name in self._present()]
        )

    async def close(self) -> None:
        """Close the connections. Containers keep running."""
        for service in self._services.values():
            await service.close()

    async def _describe(self, name: str) -> dict[str, str] | str:
        """Return a socket's attributes, or why it has none."""
        if name not in self._present():
            return f"No socket at {self._paths[name]}: run `systemctl enable --now podman.socket`"
        try:
            attributes = await self._service(name).attributes()
        except DriverError as error:
            return f"Failed to connect: {error.message}"
        is_default = "true" if name == self._default else "false"
        return {**attributes, "health": "healthy", "socketName": name, "defaultPodman": is_default}

    def _present(self) -> list[str]:
        return [name for name, path in self._paths.items() if os.access(path, os.W_OK)]

    def _socket_name(self, config: dict[str, Any]) -> str:
        name = str(config.get("socket") or DEFAULT_SOCKET)
        return self._default if name == DEFAULT_SOCKET else name

    def _checked_socket(self, task: TaskConfig) -> str:
        if errors := self.validate(task.config):
            raise DriverError(f"failed to parse config: {'; '.join(errors)}")
        return self._socket_name(task.config)

    def _service(self, name: str) -> PodmanService:
        if name not in self._services:
            # Each service has its own images, and so its own list of pulled ones.
            state_dir = self._state_dir and os.path.join(self._state_dir, f"podman-{name}")
            if state_dir:
                os.makedirs(state_dir, mode=0o700, exist_ok=True)
            endpoint = f"unix://{self._paths[name]}"
            self._services[name] = PodmanService(
                self._clock, self._policy, endpoint, state_dir=state_dir, **self._driver_options
            )
        return self._services[name]

    def _find(self, task_id: str) -> PodmanService:
        if task_id not in self._socket_of:
            raise TaskNotFoundError(f"podman has no task {task_id}")
        return self._services[self._socket_of[task_id]]


def _check_policy(policy: PodmanPolicy) -> None:
    if policy.socket and policy.socket_path:
        raise ValueError("only one of socket and socket_path may be set")
    names = [entry.name for entry in policy.socket]
    for name in names:
        if not _NAME.fullmatch(name) or names.count(name) > 1:
            raise ValueError(
                f"socket name {name!r} must be unique, and contain only A-Z, a-z, 0-9, _ and -"
            )
    if policy.recover_stopped:
        raise ValueError(
            "recover_stopped is not supported: remove it, and stopped tasks get a new container"
        )
    if error := next(translation.logging_errors(policy.logging), None):
        raise ValueError(error)
    dangling = policy.gc.dangling_containers
    seconds(policy.client_http_timeout, "client_http_timeout")
    seconds(policy.gc.image_delay, "gc.image_delay")
    seconds(dangling.period, "gc.dangling_containers.period")
    seconds(dangling.creation_grace, "gc.dangling_containers.creation_grace")


def _default_path() -> str:
    uid = os.geteuid()
    return f"/run/user/{uid}/podman/podman.sock" if uid else "/run/podman/podman.sock"


def _path_of(address: str) -> str:
    """Nomad's examples also write `unix://run/...` with two slashes. Raises ValueError."""
    if not address.startswith(("unix://", "/")):
        raise ValueError(f"socket_path {address!r} must be unix:///PATH")
    return "/" + address.removeprefix("unix://").lstrip("/")
