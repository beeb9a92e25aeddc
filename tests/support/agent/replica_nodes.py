"""Two real agents in one process, with the test as the leader that requests their transfers."""

import asyncio
import contextlib
import hashlib
import itertools
import os
import stat
import subprocess
from pathlib import Path

from msgspec.structs import replace

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.models import calls
from nomadpy.models.calls.volume_replicas import ReplicaRequest, ReplicatedVolume, ReplicaTransfer
from nomadpy.models.jobs.job import VolumeRequest
from nomadpy.models.jobs.task_blocks import VolumeMount
from nomadpy.pki.roles import Identity
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import client
from nomadpy.runtime.clock import SystemClock
from tests.support.agent.agent_world import World, allocation, host_alloc_id, task

_SERVER = CallContext(peer=Identity(role="server", region="global"))
_CLIENT = CallContext(peer=Identity(role="client", region="global"))
_numbers = itertools.count(1)


def volume(name, epoch=0):
    return ReplicatedVolume(id=name, namespace="default", name=name, epoch=epoch)


class Node:
    def __init__(self, world, agent, directory):
        self.world, self.agent, self.name = world, agent, directory.name
        self.volumes = directory / "volumes"
        self.dispatcher = Dispatcher()
        agent.register_endpoints(self.dispatcher)

    @property
    def attributes(self):
        return self.agent.registration.node.attributes

    async def call(self, method, request):
        """Repeat a request until it is done."""
        while True:
            reply = await self.dispatcher.dispatch_local(method, request, _SERVER)
            if getattr(reply, "done", True):
                return reply

    async def create(self, name, **fields):
        request = calls.ClientHostVolumeCreateRequest(
            id=name,
            name=name,
            namespace="default",
            node_id=self.name,
            plugin_id="mkdir",
            arrival_time=next(_numbers),
            **fields,
        )
        return Path((await self.call(client.CREATE_VOLUME, request)).host_path)

    async def delete(self, name):
        request = calls.ClientHostVolumeDeleteRequest(
            id=name, name=name, node_id=self.name, plugin_id="mkdir"
        )
        await self.call(client.DELETE_VOLUME, request)

    async def act(self, action, name, generation=None, epoch=0):
        request = ReplicaRequest(
            node_id=self.name, volume=volume(name, epoch), action=action, generation=generation
        )
        return await self.call(client.REPLICA, request)

    async def promote(self, name, generation, epoch=0, **fields):
        path = await self.create(name, **fields)
        assert (await self.act("promote", name, generation, epoch)).error == ""
        return path

    def transfer(self, target, *names, epoch=0, **fields):
        self.world.servers.open = lambda *call: target.dispatcher.open_local(*call, _CLIENT)
        return ReplicaTransfer(
            id=f"transfer-{next(_numbers)}",
            secret="secret",
            node_id=self.name,
            source_node_id=self.name,
            target_node_id=target.name,
            volumes=[volume(name, epoch) for name in names],
            **{"pause_limit_s": 30, **fields},
        )

    async def send(self, target, *names, may_fail=False, **fields):
        request = self.transfer(target, *names, **fields)
        await target.call(client.EXPECT_REPLICA, request)
        reply = await self.call(client.SEND_REPLICA, request)
        assert may_fail or not reply.error, reply.error
        return reply

    async def run(self, command, *names, memory_mb=0, **fields):
        """Start a task that has each volume in its directory, and return the allocation."""
        mounts = [VolumeMount(volume=name, destination=name) for name in names]
        config = {"command": command[0], "args": command[1:]}
        requests = {name: VolumeRequest(name=name, type="host", source=name) for name in names}
        spec = replace(task(volume_mounts=mounts), config=config, **fields)
        alloc = allocation(spec, id=host_alloc_id(next(_numbers)), group={"volumes": requests})
        if memory_mb:
            limits = alloc.allocated_resources.tasks
            memory = replace(limits[spec.name].memory, memory_mb=memory_mb)
            limits[spec.name] = replace(limits[spec.name], memory=memory)
        servers = self.world.servers
        servers.want(alloc)
        await servers.until(lambda: servers.status(alloc.id) == "running", within_s=60)
        return alloc


@contextlib.asynccontextmanager
async def node(directory, **config):
    directory.mkdir(exist_ok=True)
    world = World()
    world.directories = HostDirectories(directory / "allocs", mount_secrets=False)
    world.driver = RawExecDriver(SystemClock(), RawExecPolicy(enabled=True))
    paths = {"data_dir": str(directory), "host_volumes_dir": str(directory / "volumes")}
    async with world.running(destroy_on_exit=True, **paths, **config) as agent:
        await asyncio.wait_for(agent.registration.registered.wait(), 60)
        yield Node(world, agent, directory)


@contextlib.contextmanager
def disk(path, kind="ext4", size="400M", options="defaults"):
    """Mount a new file system, so that a test depends on neither the type nor the free space of the machine's."""
    path.mkdir()
    image = path.with_suffix(".img")
    if kind == "tmpfs":
        subprocess.run(["mount", "-t", kind, "-o", f"size={size}", kind, path], check=True)
    else:
        subprocess.run(["truncate", "-s", size, image], check=True)
        subprocess.run([f"mkfs.{kind}", "-q", image], check=True)
        subprocess.run(["mount", "-o", f"loop,{options}", image, path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "-l", path], check=True)
        image.unlink(missing_ok=True)


def describe(root):
    """Return everything about a tree that a copy must preserve."""
    entries = {}
    for path in (root, *root.rglob("*")):
        facts = path.lstat()
        names = os.listxattr(path, follow_symlinks=False)
        entries[str(path.relative_to(root))] = (
            (
                facts.st_mode,
                facts.st_uid,
                facts.st_gid,
                facts.st_nlink,
                facts.st_rdev,
                facts.st_mtime_ns,
            ),
            stat.S_ISREG(facts.st_mode) and hashlib.sha256(path.read_bytes()).hexdigest(),
            path.is_symlink() and path.readlink(),
            {name: os.getxattr(path, name, follow_symlinks=False) for name in names},
        )
    return entries
