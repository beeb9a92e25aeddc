"""Migrate an ephemeral disk: the old node streams it, and the new node fetches it before starting tasks.

The old node keeps the data until the replacement has started, so an interrupted transfer is retried.
"""

import asyncio
import contextlib
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

from nomadpy.agent.alloc_dir.disk_archive import CHUNK_BYTES, ArchiveError, Unpacker, is_end, pack
from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.servers.peer_reads import PeerReads
from nomadpy.agent.state.local_state import NodeIdentity
from nomadpy.agent.task_env import group_of
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.calls import NodeRead
from nomadpy.models.jobs.job import EphemeralDisk
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.methods import client
from nomadpy.runtime import logs
from nomadpy.runtime.errors import DeadlineError, DefiniteError, NomadError, NotFoundError
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)

END_WAIT_S = 600.0
IDLE_S = 60.0

_RETRY_S = 2.0
_FREE_SPACE_SHARE = 0.95
_BATCH_BYTES = 4 * CHUNK_BYTES
_MAX_BATCH = 1000
_SENT = "disk-sent"


class DiskGoneError(DefiniteError):
    """An allocation's disk no longer exists, or waiting would not make it available."""

    code = "disk-gone"


class BringsDisk(Protocol):
    """Fetches an ephemeral disk from another node."""

    async def bring(
        self, alloc: Allocation, disk: EphemeralDisk, tasks: list[str], say: Callable[[str], None]
    ) -> None:
        """Fetch the disk of `alloc.previous_allocation`. Reports the outcome through `say` and never raises NomadError."""
        ...

    async def fetch(
        self, alloc: Allocation, source: Allocation, say: Callable[[str], None]
    ) -> None:
        """Copy a predecessor's disk, retrying temporary errors. Raises DiskGoneError, or another NomadError if the data remains."""
        ...


class DiskMigration:
    """Implements BringsDisk over the server connections."""

    def __init__(
        self, caller: Caller, directories: TaskDirectories, node: Callable[[], NodeIdentity]
    ) -> None:
        self._caller = caller
        self._directories = directories
        self._reads = PeerReads(caller, lambda: (node().id, node().secret))

    async def bring(
        self,
        alloc: Allocation,
        disk: EphemeralDisk,  # noqa: ARG002
        tasks: list[str],  # noqa: ARG002
        say: Callable[[str], None],
    ) -> None:
        """See BringsDisk."""
        previous_id = alloc.previous_allocation
        try:
            source = await self._reads.alloc(previous_id)
            if source is None:
                raise DiskGoneError("it was garbage collected")
            if source.node_id != alloc.node_id:
                await self.fetch(alloc, source, say)
        except NomadError as cause:
            say(f"Failed to migrate ephemeral disk from allocation {previous_id}: {cause.message}")

    async def fetch(
        self, alloc: Allocation, source: Allocation, say: Callable[[str], None]
    ) -> None:
        """See BringsDisk. Retries end END_WAIT_S after the first error."""
        loop = asyncio.get_running_loop()
        deadline_s: float | None = None
        while True:
            try:
                if await self._reads.is_node_gone(source.node_id):
                    raise DiskGoneError(f'node "{source.node_name}" is not responding')
                if not terminal(source):
                    raise DiskGoneError("it is still running")
                size = await self._transfer(alloc.id, source)
            except DiskGoneError, ArchiveError:
                raise
            except NomadError as cause:
                log.warning(
                    "failed to migrate ephemeral disk", alloc_id=alloc.id, error=cause.message
                )
                if deadline_s is None:
                    deadline_s = loop.time() + END_WAIT_S
                    say(
                        f"Retrying ephemeral disk migration from allocation {source.id}: {cause.message}"
                    )
                elif loop.time() >= deadline_s:
                    raise
                await asyncio.sleep(_RETRY_S)
            else:
                say(f"Migrated {size} bytes of ephemeral disk from allocation {source.id}")
                return

    async def _transfer(self, alloc_id: str, source: Allocation) -> int:
        root = Path(self._directories.root(alloc_id))
        # The archive has the old version's tasks, which an update may have renamed.
        tasks = [task.name for task in group_of(source).tasks or ()]
        unpacker = await asyncio.to_thread(_unpacker, root, tasks)
        try:
            async with self._caller.open(client.DISK, NodeRead(alloc_id=source.id)) as stream:
                await _receive(stream, unpacker)
            if unpacker.complete and unpacker.is_empty:
                raise DiskGoneError("its directory was removed")
            await asyncio.to_thread(unpacker.commit)
        except NotFoundError as cause:
            raise DiskGoneError("it was garbage collected") from cause
        finally:
            await asyncio.to_thread(unpacker.discard)
        return unpacker.bytes


def _unpacker(root: Path, tasks: list[str]) -> Unpacker:
    """The limit is the free space, because a disk may exceed its `size`. Enforcing that is up to DiskLimitHook."""
    try:
        free_bytes = shutil.disk_usage(root.parent).free
    except OSError as cause:
        raise ArchiveError(f"cannot measure free disk space: {cause}") from cause
    return Unpacker(root, tasks, most_bytes=int(free_bytes * _FREE_SPACE_SHARE))


async def send_disk(stream: Stream, root: str, tasks: list[str]) -> None:
    """Stream the disk of a terminal allocation. Raises ArchiveError."""
    chunks = pack(Path(root), tasks)
    while batch := await asyncio.to_thread(_next_batch, chunks):
        for chunk in batch:
            await stream.send(chunk)
    await stream.finish()
    # Without the mark, the disk is only kept for another day.
    with contextlib.suppress(OSError):
        await asyncio.to_thread(_mark_sent, Path(root))


def _mark_sent(root: Path) -> None:
    (root / STATE_DIR).mkdir(0o700, exist_ok=True)
    (root / STATE_DIR / _SENT).touch()


def was_sent(root: Path) -> bool:
    """Return whether another node has fetched the whole disk in this allocation directory. Blocks."""
    return exists(root / STATE_DIR / _SENT)


async def _receive(stream: Stream, unpacker: Unpacker) -> None:
    batch: list[bytes] = []
    size = 0
    while not unpacker.complete:
        try:
            async with asyncio.timeout(IDLE_S):
                chunk = await stream.receive()
        except TimeoutError as cause:
            raise DeadlineError(f"no data received for {IDLE_S:.0f} seconds") from cause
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
