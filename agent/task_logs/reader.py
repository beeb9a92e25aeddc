"""Read and follow a task's rotated logs as one stream, from an offset relative to the start or end.

Reads `<task>.<stdout|stderr>.<n>` files while a supervisor or driver writes, rotates and removes them, and returns
stream frames or plain bytes. See drivers/supervisor/rotation.py for writing, endpoints.py for access control, and
files.py for ordinary files.
"""

import asyncio
import os
import stat
from collections.abc import AsyncIterator

from nomadpy.agent.drivers.supervisor.rotation import indexes
from nomadpy.models.nodes.stats import StreamFrame
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError

FRAME_BYTES = 64 * 1024
POLL_S = 0.1
HEARTBEAT_S = 1.0
FILE_DELETED = "file deleted"
FILE_TRUNCATED = "file truncated"
KINDS = ("stdout", "stderr")
# The task can write to this directory, so do not follow symlinks or block on a pipe.
_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class RotatedLogs:
    """Logs on this host's disk. Files are read in a thread."""

    async def frames(
        self, logs_dir: str, task: str, kind: str, *, offset: int, origin: str, follow: bool
    ) -> AsyncIterator[StreamFrame]:
        """Yield frames of at most FRAME_BYTES. A frame's Offset is the position in File after Data.

        origin: "start" or "end" of the combined files; offset is in bytes from there. With `follow`, continues
        forever and sends an empty frame after each idle second. Raises InvalidRequestError, NotFoundError.
        """
        check(kind, origin, offset)
        reader = _Reader(logs_dir, f"{task}.{kind}")
        try:
            has_file = await asyncio.to_thread(reader.seek, origin, offset)
            if not has_file and not follow:
                raise NotFoundError(f'log entry for task "{task}" and log type "{kind}" not found')
            idle_polls = 0
            while True:
                frame = await asyncio.to_thread(reader.step)
                if frame is not None:
                    idle_polls = 0
                    yield frame
                    continue
                if not follow:
                    return
                await asyncio.sleep(POLL_S)
                idle_polls += 1
                if idle_polls * POLL_S >= HEARTBEAT_S:
                    idle_polls = 0
                    yield StreamFrame()
        finally:
            reader.close()

    async def plain(
        self, logs_dir: str, task: str, kind: str, *, offset: int, origin: str, follow: bool
    ) -> AsyncIterator[bytes]:
        """Like `frames`, but yield only the data."""
        async for frame in self.frames(
            logs_dir, task, kind, offset=offset, origin=origin, follow=follow
        ):
            if frame.data:
                yield frame.data


def check(kind: str, origin: str, offset: int) -> None:
    """Raise InvalidRequestError, with Nomad's wording, for invalid parameters."""
    if kind not in KINDS:
        raise InvalidRequestError("must provide log type (stdout/stderr)")
    if origin not in ("start", "end"):
        raise InvalidRequestError("origin must be start or end")
    if offset < 0:
        raise InvalidRequestError("offset must not be negative")


class _Reader:
    """Reads rotated files in sequence; blocking. An open file is read to the end even if it has been deleted."""

    def __init__(self, folder: str, name: str) -> None:
        self._directory = folder
        self._name = name
        self._fd = -1
        self._index = -1
        self._position = 0

    def seek(self, origin: str, offset: int) -> bool:
        """Seek to the requested byte. Returns False if there is no file yet."""
        sizes = self._sizes()
        if not sizes:
            return False
        total = sum(size for _, size in sizes)
        remaining = min(offset, total) if origin == "start" else max(0, total - offset)
        for index, size in sizes:
            if remaining <= size and not (remaining == size and index != sizes[-1][0]):
                self._open(index, remaining)
                break
            remaining -= size
        return True

    def step(self) -> StreamFrame | None:
        """Return the next data frame or event, or None if nothing is available."""
        while True:
            if self._fd < 0:
                following = self._next_index()
                if following is None or not self._open(following, 0):
                    return None
            size = os.fstat(self._fd).st_size
            if size < self._position:
                self._position = 0
                return self._event(FILE_TRUNCATED)
            # Check for the next file first: once it exists, this file is complete.
            following = self._next_index()
            data = os.pread(self._fd, FRAME_BYTES, self._position)
            if data:
                self._position += len(data)
                return StreamFrame(file=self._path(), data=data, offset=self._position)
            deleted = os.fstat(self._fd).st_nlink == 0
            if following is None and not deleted:
                return None
            event = self._event(FILE_DELETED) if deleted else None
            self._close_file()
            if event is not None:
                return event

    def close(self) -> None:
        self._close_file()

    def _event(self, kind: str) -> StreamFrame:
        return StreamFrame(file=self._path(), file_event=kind, offset=self._position)

    def _path(self) -> str:
        return f"alloc/logs/{self._name}.{self._index}"

    def _sizes(self) -> list[tuple[int, int]]:
        sizes = []
        for index in indexes(os.path.join(self._directory, self._name)):
            try:
                fd = self._open_fd(index)
            except OSError:
                continue
            sizes.append((index, os.fstat(fd).st_size))
            os.close(fd)
        return sizes

    def _next_index(self) -> int | None:
        """The oldest file after the one that was read last."""
        present = indexes(os.path.join(self._directory, self._name))
        later = [index for index in present if index > self._index]
        # All files may have been removed and the numbering restarted.
        if not later and self._fd < 0 and present:
            later = present
        return later[0] if later else None

    def _open(self, index: int, position: int) -> bool:
        try:
            fd = self._open_fd(index)
        except OSError:
            return False
        self._fd, self._index, self._position = fd, index, position
        return True

    def _open_fd(self, index: int) -> int:
        with open_fd(self._directory, _FLAGS | os.O_DIRECTORY) as dir_fd:
            fd = os.open(f"{self._name}.{index}", _FLAGS, dir_fd=dir_fd)
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            os.close(fd)
            raise OSError(f"{self._name}.{index} is not a regular file")
        return fd

    def _close_file(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
