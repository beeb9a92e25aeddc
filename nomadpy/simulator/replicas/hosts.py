"""Client hosts with real agents, whose volumes and replicas are numbers: the last write that each one contains.

They implement the requests in `nomadpy/models/calls/volume_replicas.py`, and check every deletion.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeCopyRequest
from nomadpy.models.calls.volume_replicas import (
    ReplicaReply,
    ReplicaRequest,
    ReplicatedVolume,
    ReplicaTransfer,
    ReplicaTransferReply,
)
from nomadpy.models.nodes.host_volume import PLUGIN_ATTRIBUTE
from nomadpy.models.nodes.node import HostVolumeInfo, Node
from nomadpy.models.nodes.volume_replica import HELD_ATTRIBUTE, RSYNC_ATTRIBUTE, ReplicaGeneration
from nomadpy.rpc.dispatch import Dispatcher, Handler
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import client
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import DefiniteError
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.real_agents.host import RealClient


class Stored(NamedTuple):
    """A replica's generation."""

    generation: ReplicaGeneration
    last_write: int


@dataclass
class Directory:
    """A volume. `promoted` is the generation that it started from, with the epoch of that promotion."""

    name: str
    arrival_time: int
    last_write: int = 0
    promoted: tuple[ReplicaGeneration, int] | None = None


@dataclass
class Disks:
    """Every host's storage."""

    entropy: Entropy
    violations: list[str]
    hosts: list[ReplicaHost] = field(default_factory=list)
    deleted: set[str] = field(default_factory=set)
    """The IDs of the volumes whose owner has asked for their deletion."""

    def newest(self, volume_id: str) -> int:
        """Return the last write that any complete copy contains."""
        return max((write for host in self.hosts for write in host.copies(volume_id)), default=0)

    @contextlib.contextmanager
    def checking(self, volume_id: str, what: str) -> Iterator[None]:
        """Record a violation if the block destroys the newest complete copy."""
        before = self.newest(volume_id)
        yield
        if self.newest(volume_id) < before and volume_id not in self.deleted:
            self.violations.append(f"{what} deleted the newest whole copy of {volume_id}")


class _Overriding(Dispatcher):
    """Keeps the first handler of each method."""

    def register[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], handler: Handler[Q, R], **options: Any
    ) -> None:
        if method not in self._handlers:
            super().register(method, handler, **options)


class ReplicaHost(RealClient):
    """Its volumes, replicas and epochs survive a power cut."""

    def __init__(self, cluster: SimCluster, number: int, disks: Disks) -> None:
        super().__init__(cluster, number)
        self.config = replace(self.config, fingerprint_interval_s=2.0)
        self.held: dict[str, Directory] = {}
        self.replicas: dict[str, Stored] = {}
        self.set_aside: list[tuple[str, int]] = []
        self.is_full = False
        self.pause_s = 0.01
        self._epochs: dict[str, int] = {}
        self._expected: dict[str, str] = {}
        self._disks = disks
        disks.hosts.append(self)

    def copies(self, volume_id: str) -> list[int]:
        """Return the last write in each of this host's copies of a volume."""
        held = (self.held.get(volume_id), self.replicas.get(volume_id))
        aside = [write for key, write in self.set_aside if key == volume_id]
        return [copy.last_write for copy in held if copy] + aside

    def _new_dispatcher(self) -> Dispatcher:
        self._expected = {}
        dispatcher = _Overriding()
        dispatcher.register(client.CREATE_VOLUME, self._create)
        dispatcher.register(client.DELETE_VOLUME, self._delete)
        dispatcher.register(client.VOLUME_COPY, self._set_aside)
        dispatcher.register(client.EXPECT_REPLICA, self._expect)
        dispatcher.register(client.SEND_REPLICA, self._send)
        dispatcher.register(client.REPLICA, self._act)
        return dispatcher

    async def _fingerprint(self) -> Node:
        node = await super()._fingerprint()
        attributes = {PLUGIN_ATTRIBUTE.format("mkdir"): "1", RSYNC_ATTRIBUTE: "1"}
        if self.replicas:
            attributes[HELD_ATTRIBUTE] = " ".join(sorted(self.replicas))
        offered = {
            volume.name: HostVolumeInfo(name=volume.name, path=f"/{key}", id=key)
            for key, volume in self.held.items()
        }
        return replace(
            node, host_volumes=offered, attributes={**(node.attributes or {}), **attributes}
        )

    async def _create(
        self, _: object, request: calls.ClientHostVolumeCreateRequest
    ) -> calls.ClientHostVolumeCreateReply:
        await self._work(1.0)
        self._set_aside_if_older(request.id, request.arrival_time)
        self.held.setdefault(request.id, Directory(request.name, request.arrival_time))
        return calls.ClientHostVolumeCreateReply(
            volume_name=request.name, volume_id=request.id, host_path=f"/{request.id}"
        )

    async def _delete(
        self, _: object, request: calls.ClientHostVolumeDeleteRequest
    ) -> calls.ClientHostVolumeDeleteReply:
        await self._work(1.0)
        if (volume := self.held.get(request.id)) and volume.arrival_time >= request.arrival_time:
            self._check_unused(request.id)
            with self._disks.checking(request.id, "a cleanup"):
                del self.held[request.id]
        return calls.ClientHostVolumeDeleteReply(volume_name=request.name, volume_id=request.id)

    async def _set_aside(self, _: object, request: VolumeCopyRequest) -> calls.Empty:
        self._set_aside_if_older(request.id, request.time)
        return calls.Empty()

    def _set_aside_if_older(self, volume_id: str, time_ns: int) -> None:
        if (volume := self.held.get(volume_id)) and volume.arrival_time < time_ns:
            self._check_unused(volume_id)
            self.set_aside.append((volume_id, self.held.pop(volume_id).last_write))

    async def _expect(self, _: object, request: ReplicaTransfer) -> calls.Empty:
        for volume in request.volumes:
            self._fence(volume)
            self._expected[volume.id] = request.id
        return calls.Empty()

    async def _send(self, _: object, request: ReplicaTransfer) -> ReplicaTransferReply:
        if request.cancel:
            return ReplicaTransferReply()
        captured, now_ns = {}, self._cluster.clock_of(self.name).now_ns()
        for volume in request.volumes:
            self._fence(volume)
            if request.unused:
                self._check_unused(volume.id)
            if volume.id not in self.held:
                raise DefiniteError("the volume is unavailable")
            generation = ReplicaGeneration(id=request.id, epoch=volume.epoch, time=now_ns)
            captured[volume.id] = Stored(generation, self.held[volume.id].last_write)
        await self._work(4.0)
        if self.pause_s > request.pause_limit_s and not request.urgent:
            return ReplicaTransferReply(
                done=True, error="the pause reached its limit", problem="pause"
            )
        target = next(host for host in self._disks.hosts if host.node_id == request.target_node_id)
        return replace(target.receive(request, captured), pause_s=self.pause_s)

    def receive(
        self, request: ReplicaTransfer, captured: dict[str, Stored]
    ) -> ReplicaTransferReply:
        """Store a transfer, unless it was interrupted or superseded."""
        if self.is_full:
            return ReplicaTransferReply(done=True, error="the disk is full", problem="space")
        if not self.alive or any(self._expected.get(key) != request.id for key in captured):
            return ReplicaTransferReply(done=True, error="the stream broke", problem="other")
        if request.warm_up:
            return ReplicaTransferReply(done=True)
        for volume_id, stored in captured.items():
            with self._disks.checking(volume_id, "a transfer"):
                self.replicas[volume_id] = stored
        return ReplicaTransferReply(
            done=True, generations={key: stored.generation for key, stored in captured.items()}
        )

    async def _act(self, _: object, request: ReplicaRequest) -> ReplicaReply:
        await self._work(1.0)
        key = request.volume.id
        try:
            with self._disks.checking(key, request.action):
                self._apply(request)
        except DefiniteError as error:
            return ReplicaReply(done=True, error=error.message)
        await self._work(1.0)
        stored = self.replicas.get(key)
        return ReplicaReply(done=True, generations=[stored.generation] if stored else [])

    def _apply(self, request: ReplicaRequest) -> None:
        key, epoch, generation = request.volume.id, request.volume.epoch, request.generation
        volume, stored = self.held.get(key), self.replicas.get(key)
        if request.action in ("fence", "promote", "demote"):
            self._fence(request.volume)
        match request.action:
            case "promote" if not (volume and volume.promoted == (generation, epoch)):
                if not (volume and stored and stored.generation == generation):
                    raise DefiniteError("no such generation")
                volume.last_write, volume.promoted = stored.last_write, (stored.generation, epoch)
                del self.replicas[key]
            case "withdraw" if volume and volume.promoted and volume.promoted[1] == epoch:
                self.replicas[key] = Stored(volume.promoted[0], volume.last_write)
                volume.last_write, volume.promoted = 0, None
            case "demote" if volume and volume.last_write and generation:
                self._check_unused(key)
                self.replicas[key], volume.last_write = Stored(generation, volume.last_write), 0
            case "delete" if stored and epoch >= self._epochs.get(key, 0):
                del self.replicas[key]
                if (
                    key not in self._disks.deleted
                    and sum(bool(host.copies(key)) for host in self._disks.hosts) < 2
                ):
                    self._disks.violations.append(f"the only replica of {key} was deleted")
            case "set-aside" if stored:
                self.set_aside.append((key, self.replicas.pop(key).last_write))

    def _fence(self, volume: ReplicatedVolume) -> None:
        if volume.epoch < self._epochs.get(volume.id, 0):
            raise DefiniteError("the epoch is outdated")
        if volume.epoch > self._epochs.get(volume.id, 0):
            self._expected.pop(volume.id, None)
        self._epochs[volume.id] = volume.epoch

    def _check_unused(self, volume_id: str) -> None:
        if self.running and volume_id in self.held:
            raise DefiniteError("the volume is in use")

    async def _work(self, longest_s: float) -> None:
        await asyncio.sleep(self._disks.entropy.uniform(0.0, longest_s))
