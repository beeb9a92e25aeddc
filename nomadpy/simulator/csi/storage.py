"""A simulated storage provider and its CSI plugins.

The provider is deliberately permissive: it attaches a volume to any number of hosts, so that only the cluster prevents
two writers. It records unsafe operations in `violations`.
"""

import asyncio
import errno
import posixpath
from collections.abc import Callable
from dataclasses import dataclass, field

from nomadpy.agent.csi.host import PluginHost, StatusError
from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.models.csi.capability import Message
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.real_agents.host import RealClient

BLOCK, SHARED = "block", "shared"
"""Plugin IDs. A block volume is attached by the controller. Any host can mount a shared volume, as with NFS."""

_CONTROLLER_RPCS = ("CREATE_DELETE_VOLUME", "EXPAND_VOLUME")


@dataclass
class Storage:
    """The provider. `failing` makes every call of a method fail, before its effect or, if in `effective`, after it."""

    chance: SeededEntropy
    reliable: bool = True
    max_volumes: int = 0
    failing: dict[str, str] = field(default_factory=dict)
    effective: set[str] = field(default_factory=set)
    attached: dict[str, set[str]] = field(default_factory=dict)
    exclusive: set[str] = field(default_factory=set)
    busy: set[str] = field(default_factory=set)
    calls: list[tuple[str, str, Message]] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    delays_s: dict[str, float] = field(default_factory=dict)
    """How long each method takes. The caller's deadline cancels it."""

    def create(self, request: Message) -> Message:
        """CreateVolume."""
        volume = f"ext-{request['name']}"
        self.attached.setdefault(volume, set())
        modes = {capability["access_mode"]["mode"] for capability in request["volume_capabilities"]}
        if modes == {"SINGLE_NODE_WRITER"}:
            self.exclusive.add(volume)
        return {
            "volume": {
                "volume_id": volume,
                "capacity_bytes": request.get("capacity_range", {}).get("required_bytes", 0),
                "accessible_topology": request.get("accessibility_requirements", {}).get(
                    "requisite", []
                ),
            }
        }

    def attach(self, volume: str, host: str) -> None:
        """ControllerPublishVolume."""
        self.attached[volume].add(host)
        if volume in self.exclusive and len(self.attached[volume]) > 1:
            self.violations.append(f"{volume} is attached to {sorted(self.attached[volume])}")


class SimPluginHost(PluginHost):
    """One host's plugins and mounts. Mounts survive the agent and the plugin, but not a power loss."""

    def __init__(
        self, name: str, storage: Storage, running: Callable[[], list[TaskConfig]]
    ) -> None:
        self._name = name
        self._storage = storage
        self._running = running
        self._directories: set[str] = set()
        self.mounts: dict[str, str] = {}
        """The volume at each staging or target path."""

    async def call(self, socket: str, method: str, request: Message, timeout_s: float) -> Message:
        """See PluginHost. A call takes effect even if the agent dies while it waits."""
        endpoint, name = f"unix://{socket}", method.partition("/")[2]
        task = next((t for t in self._running() if t.env.get("CSI_ENDPOINT") == endpoint), None)
        if task is None:
            raise StatusError("UNAVAILABLE", "connection refused")
        storage, volume = self._storage, request.get("volume_id", "")
        storage.calls.append((self._name, name, request))
        if delay_s := storage.delays_s.get(name):
            await asyncio.sleep(min(delay_s, timeout_s))
            if delay_s > timeout_s:
                raise StatusError("DEADLINE_EXCEEDED", "context deadline exceeded")
        if name in storage.failing and name not in storage.effective:
            raise StatusError(storage.failing[name], f"cannot do {request}")
        if not volume:
            return self._describe(task.task, name, request)
        pending = volume if method.startswith("Controller") else f"{volume}@{self._name}"
        if pending in storage.busy:
            raise StatusError("ABORTED", "an operation is pending for the volume")
        roll = 1.0 if storage.reliable else storage.chance.uniform(0, 1)
        if roll < 0.05:
            raise StatusError("INTERNAL", "the provider is busy")
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Message | StatusError] = loop.create_future()

        def finish() -> None:
            storage.busy.discard(pending)
            try:
                if task not in self._running():
                    raise StatusError("UNAVAILABLE", "the plugin exited")
                done.set_result(self._perform(task.task, name, volume, request))
            except StatusError as error:
                done.set_result(error)

        storage.busy.add(pending)
        loop.call_later(storage.chance.uniform(0.01, 6.0 if roll < 0.2 else 0.3), finish)
        result = await asyncio.shield(done)
        if isinstance(result, StatusError):
            raise result
        if roll < 0.1 or name in storage.failing:
            raise StatusError("DEADLINE_EXCEEDED", "the response was lost")
        return result

    def _describe(self, plugin: str, name: str, request: Message) -> Message:
        attaches = ("PUBLISH_UNPUBLISH_VOLUME",) if plugin == BLOCK else ()
        match name:
            case "CreateVolume":
                return self._storage.create(request)
            case "GetPluginInfo":
                return {"name": f"{plugin}.simulated", "vendor_version": "1.0"}
            case "GetPluginCapabilities":
                return {"capabilities": [{"service": {"type": "CONTROLLER_SERVICE"}}]}
            case "ControllerGetCapabilities":
                return _rpcs(*_CONTROLLER_RPCS, *attaches)
            case "NodeGetCapabilities":
                return _rpcs("STAGE_UNSTAGE_VOLUME", "EXPAND_VOLUME")
            case "NodeGetInfo":
                return {
                    "node_id": self._name,
                    "max_volumes_per_node": self._storage.max_volumes,
                    "accessible_topology": {"segments": {"host": self._name}},
                }
        return {}

    def _perform(self, plugin: str, name: str, volume: str, request: Message) -> Message:
        storage = self._storage
        staging, target = request.get("staging_target_path", ""), request.get("target_path", "")
        match name:
            case "ControllerPublishVolume":
                storage.attach(volume, request["node_id"])
                return {"publish_context": {"device": request["node_id"]}}
            case "ControllerUnpublishVolume":
                storage.attached[volume].discard(request["node_id"])
            case "ControllerExpandVolume":
                size = request["capacity_range"]["required_bytes"]
                return {"capacity_bytes": size, "node_expansion_required": True}
            case "DeleteVolume":
                if storage.attached.pop(volume, None):
                    storage.violations.append(f"{volume} was deleted while attached")
            case "NodeStageVolume":
                if plugin == BLOCK and self._name not in storage.attached[volume]:
                    raise StatusError("FAILED_PRECONDITION", "the volume is not attached")
                if self.mounts.setdefault(staging, volume) != volume:
                    storage.violations.append(f"two volumes are staged at {staging}")
            case "NodePublishVolume":
                if self.mounts.get(staging) != volume:
                    raise StatusError("FAILED_PRECONDITION", "the volume is not staged")
                self.mounts[target] = volume
            case "NodeUnpublishVolume":
                self.mounts.pop(target, None)
            case "NodeUnstageVolume":
                if any(v == volume and path != staging for path, v in self.mounts.items()):
                    storage.violations.append(f"{volume} was unstaged while published")
                self.mounts.pop(staging, None)
        return {}

    async def make_socket_directory(self, path: str) -> None:
        """There are no sockets."""

    async def remove_socket_directory(self, path: str) -> None:
        """There are no sockets."""

    async def make_directory(self, root: str, relative: str = "") -> None:
        """See PluginHost."""
        self._directories.add(posixpath.join(root, relative))

    async def remove_directory(self, root: str, relative: str) -> None:
        """See PluginHost."""
        path = posixpath.join(root, relative)
        if path in self.mounts:
            raise OSError(errno.EBUSY, "Device or resource busy")
        self._directories.discard(path)

    async def list_directory(self, root: str, relative: str) -> list[str]:
        """See PluginHost."""
        paths = map(posixpath.split, sorted(self._directories))
        return [name for parent, name in paths if parent == posixpath.join(root, relative)]

    async def check_published(self, root: str, relative: str) -> None:
        """See PluginHost."""
        if posixpath.join(root, relative) not in self.mounts:
            raise OSError(errno.ENOENT, "nothing is mounted")


class CSIClient(RealClient):
    """A client host with CSI plugins. While `held_off` is set, an operator keeps its power off."""

    def __init__(self, cluster: SimCluster, number: int, storage: Storage) -> None:
        super().__init__(cluster, number)
        self._storage = storage
        self.plugins = self.csi_host = SimPluginHost(self.name, storage, self.tasks)
        self.held_off = False

    def tasks(self) -> list[TaskConfig]:
        """Return the running tasks."""
        return [process.config for process in self.driver.running()]

    def writers(self) -> list[tuple[str, str]]:
        """Return the volume and allocation of every running task whose writes reach the storage."""
        writers = []
        for task in self.tasks():
            for mount in task.volumes:
                volume = self.plugins.mounts.get(mount.path)
                if volume is None:
                    self._storage.violations.append(f"{task.id} runs without its volume")
                elif not mount.read_only and (
                    f"/{SHARED}-" in mount.path or self.name in self._storage.attached[volume]
                ):
                    writers.append((volume, task.alloc_id))
        return writers

    def start(self) -> None:
        """See RealClient."""
        if not self.held_off:
            super().start()

    async def crash(self, *, power: bool) -> None:
        """See RealClient."""
        was_alive = self.alive
        await super().crash(power=power)
        if power and was_alive:
            self.plugins.mounts.clear()


def _rpcs(*names: str) -> Message:
    return {"capabilities": [{"rpc": {"type": name}} for name in names]}
