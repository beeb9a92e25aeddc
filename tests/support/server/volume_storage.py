"""Simulated servers with two nodes that store one volume, and a job that writes to it."""

import asyncio
import contextlib
import random

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.calls.volume_backups import VolumeBackupsReply, VolumeTaskReply
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeCapability
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.nodes.volume_backup import RESTIC_ATTRIBUTE, VolumeBackup
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import client, host_volumes
from nomadpy.runtime.errors import IndefiniteError, NomadError
from tests.support.server.server_world import running

ATTRIBUTES = {"plugins.host_volume.mkdir.version": "1", RESTIC_ATTRIBUTE: "1"}
WRITER = HostVolumeCapability(attachment_mode="file-system", access_mode="single-node-writer")


class StorageNode:
    """A node with at most one volume, whose data is the number of writes that it has."""

    def __init__(self, node, repository, rng, failures):
        self.node, self.repository, self.rng, self.failures = node, repository, rng, failures
        self.data = self.offered = self.reported = None
        self.is_silent, self.copies = False, []
        self.arrival_time, self.sends_heartbeats = 0, False
        self.dispatcher = Dispatcher()
        for method, work in (
            (client.CREATE_VOLUME, self.create),
            (client.DELETE_VOLUME, self.delete),
            (client.RUN_VOLUME_TASK, self.run),
            (client.VOLUME_BACKUPS, self.backups),
            (client.VOLUME_COPY, self.set_aside),
        ):
            self.dispatcher.register(method, self.unreliable(work))

    def unreliable(self, work):
        async def handle(_, request):
            reply = work(request)
            await asyncio.sleep(self.rng.uniform(0, 2))
            if self.rng.random() < self.failures["lost"]:
                raise IndefiniteError("the reply was lost")
            return reply

        return handle

    def create(self, request):
        self.data, self.offered = self.data or 0, request.id
        self.arrival_time = request.arrival_time or self.arrival_time
        return calls.ClientHostVolumeCreateReply(
            volume_name=request.name, volume_id=request.id, host_path=f"/{self.node.node.name}"
        )

    def delete(self, request):
        self.data = self.offered = None
        return calls.ClientHostVolumeDeleteReply(volume_name=request.name, volume_id=request.id)

    def set_aside(self, request):
        if self.offered == request.id and self.arrival_time < request.time:
            self.copies.append(self.data)
            self.data = self.offered = None
        return calls.Empty()

    def run(self, request):
        if request.kind == "cancel":
            return VolumeTaskReply()
        if self.rng.random() < self.failures["task"]:
            return VolumeTaskReply(done=True, error="disk full", incomplete=True)
        if request.kind == "restore":
            self.data = self.repository[int(request.backup_id)]
            return VolumeTaskReply(done=True)
        self.repository.append(self.data)
        return VolumeTaskReply(done=True, backup_id=str(len(self.repository) - 1))

    def backups(self, request):
        return VolumeBackupsReply(
            backups=[
                VolumeBackup(id=str(at), time=0, volume_id=request.volume_id, reason="manual")
                for at in range(len(self.repository))
            ]
        )

    async def report(self):
        if (offered := self.offered) != self.reported:
            infos = {"data": HostVolumeInfo(name="data", path="/", id=offered)} if offered else {}
            await self.node.register(host_volumes=infos)
            self.reported = offered
        if self.sends_heartbeats:
            await self.node.heartbeat()
        await self.node.obey()


class Storage:
    def __init__(self, world, seed):
        self.world, self.rng = world, random.Random(seed)
        self.repository, self.nodes, self.writes = [], [], 0
        self.failures = {"lost": 0, "task": 0}

    @property
    def volume(self):
        (volume,) = self.world.state.host_volumes()
        return volume

    async def create(self, **fields):
        volume = HostVolume(name="data", plugin_id="mkdir", requested_capabilities=[WRITER])
        request = calls.HostVolumeWrite(volume=msgspec.structs.replace(volume, **fields))
        await self.world.call(host_volumes.CREATE, request)
        await self.until(lambda: any(node.reported for node in self.nodes))

    async def start(self, method, **flags):
        return await self.world.call(method, calls.Write(id=self.volume.id, flags=flags))

    async def until(self, condition, crash_at=-1):
        """Let running allocations write, and check that each finds every earlier write."""
        for tick in range(1200):
            if tick == crash_at:
                leader = self.world.leader
                await self.world.leading.crash(power=True)
                await self.world.has_leader(not_=leader)
            for node in self.nodes:
                if node.is_silent:
                    continue
                with contextlib.suppress(NomadError):
                    await node.report()
                if any(alloc.client_status == "running" for alloc in node.node.allocs()):
                    assert node.data == self.writes, "an allocation runs on stale data"
                    node.data = self.writes = self.writes + 1
            if condition():
                return
            await asyncio.sleep(0.25)
        pytest.fail(f"timed out: {self.volume}")

    async def runs_and_is_idle(self, crash_at=-1):
        await self.until(lambda: not self.volume.is_busy, crash_at)
        before = self.writes
        await self.until(lambda: self.writes > before)


@contextlib.asynccontextmanager
async def storage(seed=0, servers=1, **settings):
    async with running(servers, **settings) as world, contextlib.AsyncExitStack() as stack:
        new_storage = Storage(world, seed)
        for name in ("n0", "n1"):
            node = await world.node(name)
            await node.register(attributes={**node.node.attributes, **ATTRIBUTES})
            new_storage.nodes.append(
                StorageNode(node, new_storage.repository, new_storage.rng, new_storage.failures)
            )
            addresses = [server.address for server in world.servers]
            await stack.enter_async_context(
                node.attached(new_storage.nodes[-1].dispatcher, *addresses)
            )
        yield new_storage
