"""Consume disk space, memory or CPU time. This process owns all of it, so the kernel frees it if the process is killed."""

import asyncio
import contextlib
import errno
import hashlib
import mmap
import os
import tempfile
import threading
from collections.abc import AsyncIterator
from pathlib import Path

from nomadpy.faults.injector.instructions import ANSWERED_S, Measure, Order

REFILL_EVERY_S = 0.1
LARGEST_PIECE = 1 << 30
LAST_PIECE = 16 << 20
"""Left free until the agent has responded, because a server exits as soon as it cannot write."""
MEMORY_PIECE = 64 << 20


@contextlib.asynccontextmanager
async def full_disk(order: Order) -> AsyncIterator[Measure]:
    """Fill the data directory's file system with an unnamed file, including any space that is freed during the fault."""
    with tempfile.TemporaryFile(dir=order.data_dir) as file:
        await _fill_disk(file.fileno())
        async with asyncio.TaskGroup() as tasks:
            refilling = tasks.create_task(_keep_full(file.fileno()), name="refill")
            yield lambda: os.fstat(file.fileno()).st_size
            refilling.cancel()


async def _fill_disk(descriptor: int) -> None:
    while True:
        space = os.fstatvfs(descriptor)
        piece = min(LARGEST_PIECE, space.f_bavail * space.f_frsize - LAST_PIECE)
        if piece <= 0 or not _grow(descriptor, piece):
            return
        await asyncio.sleep(0)


async def _keep_full(descriptor: int) -> None:
    await asyncio.sleep(ANSWERED_S)
    while True:
        await _fill(descriptor)
        await asyncio.sleep(REFILL_EVERY_S)


async def _fill(descriptor: int) -> None:
    # Reported free space excludes root's reserve, so only a failed write shows that the disk is full.
    space = os.fstatvfs(descriptor)
    piece = max(mmap.PAGESIZE, min(LARGEST_PIECE, space.f_bfree * space.f_frsize))
    while piece >= mmap.PAGESIZE:
        if not _grow(descriptor, piece):
            piece //= 2
        await asyncio.sleep(0)


def _grow(descriptor: int, size: int) -> bool:
    """Extend the file by `size` bytes, and return whether there was enough space."""
    try:
        os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, size)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        return False
    return True


@contextlib.asynccontextmanager
async def taken_memory(order: Order) -> AsyncIterator[Measure]:
    """Keep the requested memory resident. The OOM killer targets this process first."""
    await asyncio.to_thread(Path("/proc/self/oom_score_adj").write_text, "1000")
    size, flags = int(order.amount), mmap.MAP_PRIVATE | mmap.MAP_POPULATE
    with contextlib.ExitStack() as pieces:
        for offset in range(0, size, MEMORY_PIECE):
            pieces.enter_context(mmap.mmap(-1, min(MEMORY_PIECE, size - offset), flags))
            await asyncio.sleep(0)
        yield lambda: size


@contextlib.asynccontextmanager
async def busy_cores(order: Order) -> AsyncIterator[Measure]:
    """Keep the requested number of threads busy."""
    stopping, block = threading.Event(), bytes(4 << 20)

    def compute() -> None:
        while not stopping.is_set():
            # Hashing releases the GIL, so each thread can use a core.
            hashlib.sha512(block)

    before_s = os.times().user
    try:
        for _ in range(int(order.amount)):
            threading.Thread(target=compute, name="pressure", daemon=True).start()
        yield lambda: round((os.times().user - before_s) * 1000)
    finally:
        stopping.set()
