"""Migrate an ephemeral disk: the old node streams it, and the new node fetches it before starting tasks.

Best effort, as in Nomad: a failure is reported in task events, and the tasks start without the data. The data is
available until the old node garbage collects the allocation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

import msgspec

from nomadpy.agent.alloc_dir.disk_archive import CHUNK_BYTES, ArchiveError, Unpacker, is_end, pack
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.state.local_state import NodeIdentity
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import NodeIdentityRequest, NodeRead, Read
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.job import EphemeralDisk
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.methods import allocs, client, nodes
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, PermissionDeniedError

log = logs.get(__name__)

END_WAIT_S = 600.0
IDLE_S = 60.0

_POLL_S = 1.0
_CALL_TIMEOUT_S = 15.0
_MEGABYTE = 1024 * 1024
_BATCH_BYTES = 4 * CHUNK_BYTES
_MAX_BATCH = 1000
_FINISHED_STATUSES = ("complete", "failed")
_UNREACHABLE_STATUSES = ("lost", "unknown")


class BringsDisk(Protocol):
    """Fetches an ephemeral disk from another node."""

    async def bring(
        self, alloc: Allocation, disk: EphemeralDisk, tasks: list[str], say: Callable[[str], None]
    ) -> None:
        """Fetch the disk of `alloc.previous_allocation`. Reports the outcome through `say` and never raises NomadError."""
        ...


class DiskMigration:
    """Implements BringsDisk over the server connections."""

    def __init__(
        self, caller: Caller, directories: TaskDirectories, node: Callable[[], NodeIdentity]
    ) -> None:
        self._caller = caller
        self._directories = directories
        self._node = node

    async def bring(
        self, alloc: Allocation, disk: EphemeralDisk, tasks: list[str], say: Callable[[str], None]
    ) -> None:
        """See BringsDisk."""
        previous_id = alloc.previous_allocation
        try:
            if await self._wait_for_previous(previous_id, say):
                size = await self._fetch(alloc.id, previous_id, disk, tasks)
                say(f"Migrated {size} bytes of ephemeral disk from allocation {previous_id}")
        except NomadError as cause:
            log.warning("failed to migrate ephemeral disk", alloc_id=alloc.id, error=cause.message)
            say(f"Failed to migrate ephemeral disk from allocation {previous_id}: {cause.message}")

    async def _wait_for_previous(self, previous_id: str, notify: Callable[[str], None]) -> bool:
        """Wait for the previous allocation to stop. Returns False if there is nothing to fetch from another node."""
        reported = False
        try:
            async with asyncio.timeout(END_WAIT_S):
                while True:
                    previous = await self._fetch_alloc(previous_id)
                    if previous.node_id == self._node().id:
                        return False
                    if previous.client_status in _FINISHED_STATUSES:
                        return True
                    if previous.client_status in _UNREACHABLE_STATUSES:
                        raise ArchiveError("its node is not responding")
                    if previous.desired_status == "run":
                        return False
                    if not reported:
                        notify(f"Waiting for previous allocation {previous_id} to stop")
                        reported = True
                    await asyncio.sleep(_POLL_S)
        except TimeoutError as cause:
            raise ArchiveError(f"it did not stop within {END_WAIT_S:.0f} seconds") from cause

    async def _fetch_alloc(self, alloc_id: str) -> Allocation:
        # A node's secret can read allocations in any namespace.
        node = self._node()
        try:
            return await self._read(alloc_id, node.secret)
        except PermissionDeniedError:
            # Secrets stop working as tokens when a server is revoked, because it knows them.
            request = NodeIdentityRequest(node_id=node.id, secret_id=node.secret)
            identity = await self._caller.call(
                nodes.SIGN_IDENTITY, request, timeout_s=_CALL_TIMEOUT_S
            )
            return await self._read(alloc_id, identity.jwt)

    async def _read(self, alloc_id: str, token: str) -> Allocation:
        request = Read(id=alloc_id, options=QueryOptions(allow_stale=True, token=token))
        reply = await self._caller.call(allocs.GET, request, timeout_s=_CALL_TIMEOUT_S)
        return msgspec.json.decode(reply.body, type=Allocation)

    async def _fetch(
        self, alloc_id: str, previous_id: str, disk: EphemeralDisk, tasks: list[str]
    ) -> int:
        root = Path(self._directories.root(alloc_id))
        unpacker = await asyncio.to_thread(
            Unpacker, root, tasks, most_bytes=disk.size_mb * _MEGABYTE
        )
        try:
            request = NodeRead(alloc_id=previous_id)
            async with self._caller.open(client.DISK, request) as stream:
                await _receive(stream, unpacker)
            await asyncio.to_thread(unpacker.commit)
        finally:
            await asyncio.to_thread(unpacker.discard)
        return unpacker.bytes


async def send_disk(stream: Stream, root: str, tasks: list[str]) -> None:
    """Stream the disk of a terminal allocation. Raises ArchiveError."""
    chunks = pack(Path(root), tasks)
    while batch := await asyncio.to_thread(_next_batch, chunks):
        for chunk in batch:
            await stream.send(chunk)
    await stream.finish()


async def _receive(stream: Stream, unpacker: Unpacker) -> None:
    batch: list[bytes] = []
    size = 0
    while not unpacker.complete:
        try:
            async with asyncio.timeout(IDLE_S):
                chunk = await stream.receive()
        except TimeoutError as cause:
            raise ArchiveError(f"no data received for {IDLE_S:.0f} seconds") from cause
        if chunk is not None:
            batch.append(chunk)
            # Small files produce many chunks, so batch them into one thread call.
            size += len(chunk)
        if chunk is None or size >= _BATCH_BYTES or len(batch) >= _MAX_BATCH or is_end(chunk):
            await asyncio.to_thread(unpacker.take, batch)
            batch, size = [], 0
        if chunk is None:
            return


def _next_batch(chunks: Iterator[bytes]) -> list[bytes]:
    """Return about one megabyte of chunks."""
    batch: list[bytes] = []
    size = 0
    for chunk in chunks:
        batch.append(chunk)
        size += len(chunk)
        if size >= _BATCH_BYTES or len(batch) >= _MAX_BATCH:
            break
    return batch
