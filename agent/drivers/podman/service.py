"""Run containers on one Podman service, through its Docker-compatible API and the Docker driver's code."""

import asyncio
import os
from typing import Any

import msgspec
import psutil

from nomadpy.agent.dependencies.base import Reading
from nomadpy.agent.drivers.base import DriverError, Preparing, Started, TaskConfig
from nomadpy.agent.drivers.config_schema import decode, seconds
from nomadpy.agent.drivers.daemon_probe import probe_daemon
from nomadpy.agent.drivers.docker.container_config.bind_sources import BindSources
from nomadpy.agent.drivers.docker.container_config.request import (
    ContainerSpec,
    joins_network,
    name_options,
)
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.engine import DockerEngine
from nomadpy.agent.drivers.docker.policy import DockerTaskConfig
from nomadpy.agent.drivers.podman import translation
from nomadpy.agent.drivers.podman.config import PodmanPolicy, PodmanTaskConfig
from nomadpy.runtime.clock import Clock

_UNLIMITED = (
    "Rootless Podman cannot limit or measure CPU and memory on cgroup v1, so the task's resources"
    " are not enforced"
)
_ORIGINAL = "podman"
"""The key in `TaskConfig.fetched` under which a translated task carries its own config, for `_spec`."""
_LIMITS = ("Cpu", "Memory", "PidsLimit")


class PodmanEngine(DockerEngine):
    """Adds two calls of Podman's own API, which the same socket serves."""

    product = "podman"

    async def info(self) -> dict[str, Any]:
        """See DockerEngine. Containers never stop with the service."""
        return await super().info() | {"LiveRestoreEnabled": True}

    async def native_info(self) -> dict[str, Any]:
        """Return what `podman info` shows."""
        return await self._json("GET", "/libpod/info")

    async def initialize(self, container: str) -> None:
        """Create the container's process, which then waits for `start`."""
        await self._json("POST", f"/libpod/containers/{container}/init")


class PodmanService(DockerDriver):
    """Takes tasks with a `podman` config."""

    def __init__(self, clock: Clock, policy: PodmanPolicy, endpoint: str, **more: Any) -> None:
        """more: see DockerDriver."""
        self._podman = PodmanEngine(endpoint)
        self._podman.call_timeout_s = seconds(policy.client_http_timeout, "client_http_timeout")
        self._settings = policy
        self._host: dict[str, Any] = {}
        self._version = ""
        engine_policy = translation.engine_policy(policy, endpoint)
        super().__init__(clock, engine_policy, engine=self._podman, **more)

    async def attributes(self) -> dict[str, str]:
        """Return the service's node attributes, without their prefix. Raises DriverError."""
        info = await self._podman.native_info()
        self._host = host = info["host"]
        self._version = info["version"]["Version"]
        self._storage_root = (info.get("store") or {}).get("graphRoot", "")
        await self._maintain()
        security = host["security"]
        attributes = {
            "version": self._version,
            "rootless": security["rootless"],
            "cgroupVersion": host["cgroupVersion"],
            "appArmor": security["apparmorEnabled"],
            "seccompEnabled": security["seccompEnabled"],
            "selinuxEnabled": security["selinuxEnabled"],
            "capabilities": security["capabilities"],
            "ociRuntime": host["ociRuntime"]["path"],
            "socket": self._podman.endpoint.removeprefix("unix://"),
        }
        return {k: str(v).lower() if isinstance(v, bool) else str(v) for k, v in attributes.items()}

    async def probe(self) -> Reading:
        """Check the service while it has tasks. A request would keep an idle one from exiting."""
        if not self._tasks:
            return Reading(exits=self._podman.dropped_waits)
        return await probe_daemon(self._podman, "Podman")

    def validate(self, config: dict[str, Any]) -> list[str]:  # noqa: ARG002
        """PodmanDriver has validated the task already, including its translation."""
        return []

    async def make_ready(self, task: TaskConfig, preparing: Preparing) -> TaskConfig:
        """See DockerDriver. The result keeps its `podman` config."""
        ready = await super().make_ready(task, preparing)
        return msgspec.structs.replace(task, fetched=ready.fetched)

    async def start(self, task: TaskConfig) -> Started:
        """See DockerDriver."""
        started = await super().start(task)
        if not self._is_unlimited:
            return started
        return msgspec.structs.replace(started, warnings=[*started.warnings, _UNLIMITED])

    @property
    def _is_rootless(self) -> bool:
        return bool(self._host["security"]["rootless"])

    @property
    def _is_unlimited(self) -> bool:
        return self._is_rootless and self._host["cgroupVersion"] == "v1"

    async def _checked(self, task: TaskConfig) -> tuple[TaskConfig, DockerTaskConfig]:
        config = decode(task.config, PodmanTaskConfig)
        translation.check_permissions(config, self._settings)
        if not self._host:
            await self.attributes()
        docker = translation.docker_config(config, task.alloc_id)
        if task.network_namespace and not config.network_mode:
            if self._is_rootless:
                raise DriverError(
                    "rootless Podman cannot join a group network: use a rootful socket, or remove"
                    ' the network\'s mode and connect tasks with network_mode = "task:NAME"'
                )
        elif config.network_mode not in ("host", "none") and not docker["network_mode"].startswith(
            "container:"
        ):
            docker["dns_servers"] = self._settings.dns_servers
        fetched = {**task.fetched, _ORIGINAL: msgspec.json.encode(config).decode()}
        return await super()._checked(msgspec.structs.replace(task, config=docker, fetched=fetched))

    async def _start(self, task: TaskConfig, config: DockerTaskConfig, image: str) -> Started:
        # Podman joins a network namespace by its path, so it needs no helper container.
        return await self._start_in(task, config, image, "")

    def _spec(self, task: TaskConfig, image: str, network_of: str) -> ContainerSpec:
        spec = super()._spec(task, image, network_of)
        config, host = decode(task.config, DockerTaskConfig), spec.body["HostConfig"]
        podman_config = msgspec.json.decode(task.fetched[_ORIGINAL], type=PodmanTaskConfig)
        translation.finish_request(spec.body, podman_config, task)
        if joins_network(config, task):
            host |= {"NetworkMode": f"ns:{task.network_namespace}", **name_options(config)}
            spec.body["Hostname"] = config.hostname or task.hostname
        elif self._is_rootless and not config.network_mode and "NetworkingConfig" not in spec.body:
            is_old = int(self._version.partition(".")[0]) < 5
            host["NetworkMode"] = "slirp4netns" if is_old else "pasta"
        if self._is_unlimited:
            for name in [name for name in host if name.startswith(_LIMITS)]:
                del host[name]
        return spec

    async def _parent(self) -> str:
        """Podman accepts a slice as the parent only with its systemd cgroup manager, and otherwise uses its own."""
        parent = await super()._parent()
        return "" if parent.startswith("/") and parent.endswith(".slice") else parent

    def _sources(self, task: TaskConfig) -> BindSources:
        return BindSources(
            task, self._private, rootless=self._is_rootless, policy=self._policy.volumes
        )

    async def _give_secrets(self, container: str, task: TaskConfig) -> None:
        """In a user namespace, only the container's process shows which host user it runs as."""
        if os.geteuid() != 0:
            return
        await self._podman.initialize(container)
        pid = int((await self._podman.inspect(container))["State"]["Pid"])
        await asyncio.to_thread(_chown_to_process_user, pid, task.paths.secrets)


def _chown_to_process_user(pid: int, secrets: str) -> None:
    """Change the owner of the directory, and of the files that had the same owner. Raises OSError."""
    try:
        uid = psutil.Process(pid).uids().real
    except psutil.Error as error:
        raise OSError(f"cannot inspect the container's process: {error}") from error
    owners = (0, os.lstat(secrets).st_uid)
    if uid in owners:
        return
    for _, directories, files, parent in os.fwalk(secrets):
        for name in (".", *directories, *files):
            if os.lstat(name, dir_fd=parent).st_uid in owners:
                os.chown(name, uid, -1, dir_fd=parent, follow_symlinks=False)
