"""Keep preview disks full. The space belongs to unnamed files, so the kernel frees it if the agent dies."""

import asyncio
import errno
import os
from collections.abc import Iterable
from pathlib import Path

from nomadpy.agent.volumes.preview_disks import PreviewDisk


class FullVolumes:
    """The files that fill one fault's disks. Methods raise OSError."""

    def __init__(self) -> None:
        self._fillers: dict[Path, int] = {}

    def __len__(self) -> int:
        return len(self._fillers)

    async def fill(self, disks: Iterable[PreviewDisk]) -> None:
        """Take all free space, including what tasks have freed since the last call."""
        for disk in disks:
            async with disk.locked():
                await asyncio.to_thread(self._fill, disk)

    def release(self) -> None:
        """Free the space. Blocks."""
        while self._fillers:
            os.close(self._fillers.popitem()[1])

    def _fill(self, disk: PreviewDisk) -> None:
        with disk.root() as root:
            filler = self._fillers.get(disk.directory)
            # A power cut mounts the image again, on another device.
            if filler is None or os.fstat(filler).st_dev != os.fstat(root).st_dev:
                previous = filler
                filler = os.open(".", os.O_TMPFILE | os.O_WRONLY, 0o600, dir_fd=root)
                self._fillers[disk.directory] = filler
                if previous is not None:
                    os.close(previous)
        _take_free_blocks(filler)


def _take_free_blocks(descriptor: int) -> None:
    """The blocks are allocated but never written, so the sparse image does not grow by their size."""
    space = os.fstatvfs(descriptor)
    blocks = max(1, space.f_bavail)
    while blocks:
        try:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, blocks * space.f_frsize)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            blocks //= 2
        blocks = min(blocks, max(1, os.fstatvfs(descriptor).f_bavail))
