"""Serve the replica RPCs, and load the code for captures and replicas only when a node needs it."""

import asyncio
import contextlib
import os
import re
import shutil
from collections.abc import Callable
from functools import cached_property, partial
from pathlib import Path

from nomadpy.agent.rpc_registry import Registry
from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.volumes.conflicts.guard import VolumeGuard
from nomadpy.agent.volumes.host_volumes import HostVolumes
from nomadpy.config import client_options
from nomadpy.models.calls import Empty
from nomadpy.models.calls import volume_replicas as calls
from nomadpy.models.nodes.volume_replica import RSYNC_ATTRIBUTE
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.methods import client
from nomadpy.runtime import programs
lazy from nomadpy.agent.volumes.capture.node import Captures
lazy from nomadpy.agent.volumes.replicas.index import Index
lazy from nomadpy.agent.volumes.replicas.source import Source
lazy from nomadpy.agent.volumes.replicas.target import Target

SEARCH_S = 60.0
_VERSION_TIMEOUT_S = 10.0


class Replication:
    """users: the allocations that use a volume, by its name. publish: called with a source and its node attributes."""

    def __init__(
        self,
        config: AgentConfig,
        caller: Caller,
        volumes: HostVolumes,
        users: Callable[[str], list[AllocRunner]],
        publish: Callable[[str, dict[str, str]], None],
        guard: VolumeGuard | None = None,
    ) -> None:
        self._guard = guard
        self._config = config
        self._caller = caller
        self._volumes = volumes
        self._users = users
        self._publish = publish
        # Links and reflinks work only within the volumes' file system.
        directory = Path(config.host_volumes_dir or config.data_dir).absolute()
        self._staging, self._store = directory / ".captures", directory / ".replicas"
        self._group = asyncio.TaskGroup()
        self._has_rsync = False
        self._ready = asyncio.Event()

    def serve(self, registry: Registry) -> None:
        """Register the RPC handlers."""
        registry.register(client.EXPECT_REPLICA, self._expect)
        registry.register(client.SEND_REPLICA, self._send)
        registry.register(client.REPLICA, self._act)
        registry.register_stream(client.RECEIVE_REPLICA, self._receive)

    async def load(self) -> None:
        """Publish the attributes before the node registers, so that a restart does not look like a lost replica."""
        if self._config.host_volumes_dir:
            await self._find_rsync()
            if os.path.isdir(self._store):  # noqa: ASYNC240 - once, at startup
                await self._target.report()

    async def run(self) -> None:
        """Own the transfers, and notice when rsync is installed."""
        async with self._group:
            if os.path.isdir(self._staging):  # noqa: ASYNC240
                self._group.create_task(self.captures.recover(), name="staged volume files")
            self._ready.set()
            while self._config.host_volumes_dir and not self._has_rsync:
                await asyncio.sleep(SEARCH_S)
                await self._find_rsync()
            await asyncio.Event().wait()

    @cached_property
    def captures(self) -> Captures:
        """The node's captures, which backups use too."""
        return Captures(
            self._staging, Path(self._config.data_dir, "leases").absolute(), self._users
        )

    @cached_property
    def _source(self) -> Source:
        rate = client_options.REPLICA_RATE.read(self._config.options)
        index = Index(self._store)
        return Source(
            self._group, self._caller, self._volumes, self.captures, index, rate, self._guard
        )

    @cached_property
    def _target(self) -> Target:
        publish = partial(self._publish, "volume replicas")
        return Target(self._group, self._volumes, self.captures, Index(self._store), publish)

    async def _find_rsync(self) -> None:
        if program := shutil.which("rsync"):
            with contextlib.suppress(OSError):
                command = [program, "--version"]
                done = await asyncio.to_thread(programs.run, command, _VERSION_TIMEOUT_S)
                if match := re.match(r"rsync +version v?(\S+)", done.stdout):
                    self._has_rsync = True
                    self._publish("rsync", {RSYNC_ATTRIBUTE: match[1]})

    async def _expect(self, _context: object, request: calls.ReplicaTransfer) -> Empty:
        await self._ready.wait()
        await self._target.expect(request)
        return Empty()

    async def _send(
        self, _context: object, request: calls.ReplicaTransfer
    ) -> calls.ReplicaTransferReply:
        await self._ready.wait()
        return await self._source.send(request)

    async def _act(self, _context: object, request: calls.ReplicaRequest) -> calls.ReplicaReply:
        await self._ready.wait()
        return await self._target.act(request)

    async def _receive(
        self, _context: object, request: calls.ReplicaStream, stream: Stream
    ) -> None:
        await self._target.receive(request, stream)
