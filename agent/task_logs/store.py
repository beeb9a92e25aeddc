"""All logs on a node: those in allocation directories, and those retained after garbage collection."""

import asyncio
import contextlib
import itertools
import os
import shutil
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from nomadpy.agent.task_logs import archive, eviction
from nomadpy.agent.task_logs.archive import ArchiveFiles, Manifest
from nomadpy.agent.task_logs.eviction import Retained
from nomadpy.agent.task_logs.sources import DirectoryFiles, LogFiles, Segment, Source
from nomadpy.config.task_logs import Retention
from nomadpy.models.calls.job_logs import LogPosition
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.clock_jumps import is_future, steady_s
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

PRUNE_S = 60.0
ALLOCATION_SHARE = 4
"""One allocation retains at most this fraction of the size limit."""
_EMPTY_LOGS_REMEMBERED = 10_000
_SUFFIX = ".zip"

FileEnds = dict[str, list[LogPosition]]
"""The end of each file that is not empty, by stream name."""


class Live(NamedTuple):
    """An allocation whose directory is on the node. dead_tasks: those whose output is complete."""

    source: Source
    dead_tasks: frozenset[str]
    is_terminal: bool


class LogStore:
    """Lists a node's logs, and retains them within the limits. Use it on the event loop, except for `files`."""

    def __init__(
        self,
        directory: str,
        retention: Retention,
        clock: Clock,
        *,
        live: Callable[[], list[Live]],
        alloc_root: Callable[[str], str],
    ) -> None:
        self.directory = directory
        self.live = live
        self.on_discard: list[Callable[[Source, FileEnds, int], None]] = []
        """Called for logs that are permanently deleted, with their archive's `retained_ns`, or 0 if they had none."""
        self.evicted = 0
        self.failures = 0
        self._retention = retention
        self._clock = clock
        self._alloc_root = alloc_root
        self._retained: dict[str, Retained] = {}
        self._without_output: deque[Source] = deque(maxlen=_EMPTY_LOGS_REMEMBERED)
        self._newest_ns = 0
        self._newest_at: deque[tuple[float, int]] = deque()
        """Values of `_newest_ns` that were in the future, with their monotonic times."""
        self._changing = asyncio.Lock()

    async def run(self) -> None:
        """Enforce the limits forever."""
        while True:
            await self.prune()
            await asyncio.sleep(PRUNE_S)

    async def load(self) -> None:
        """Load the list of archives. Call this first."""
        entries = await asyncio.to_thread(self._scan)
        self._retained = {entry.source.key: entry for entry in entries}
        self._newest_ns = entries[-1].retained_ns if entries else 0

    def retained(self, after_ns: int = 0) -> list[Retained]:
        """Return the archives with a later `retained_ns`, oldest first."""
        newest = reversed(self._retained.values())
        return list(itertools.takewhile(lambda entry: entry.retained_ns > after_ns, newest))[::-1]

    def find_collected(self, alloc_id: str) -> Source | None:
        """Return a garbage-collected allocation whose logs are retained, or are known to have been empty."""
        archived = (entry.source for entry in reversed(self._retained.values()))
        sources = itertools.chain(archived, self._without_output)
        return next((source for source in sources if source.alloc_id == alloc_id), None)

    def files(self, source: Source) -> LogFiles:
        """Return an allocation's files, wherever they are at the time of each read."""
        return _MovingFiles(DirectoryFiles(self._alloc_root(source.alloc_id)), self._path(source))

    async def retain(self, source: Source) -> None:
        """Archive the logs of an allocation whose directory is about to be removed.

        A failure is only logged, because garbage collection must still free the disk.
        """
        async with self._changing:
            # An earlier agent process may have archived it and removed part of the directory.
            if source.key in self._retained:
                return
            self._newest_ns = max(self._clock.now_ns(), self._newest_ns + 1)
            failures = self.failures
            entry, ends = await asyncio.to_thread(self._archive, source, self._newest_ns)
            if not ends and self.failures == failures:
                self._without_output.append(source)
            if entry is not None:
                self._retained[source.key] = entry
            else:
                self._discarded(source, ends, 0)
        if entry is not None:
            await self.prune()

    async def prune(self) -> None:
        """Delete archives that are too old or take too much space."""
        async with self._changing:
            if not self._retained:
                return
            expired_ns = self._expired_ns()
            deleted = await asyncio.to_thread(self._evict, self.retained(), expired_ns)
            for entry, ends in deleted:
                del self._retained[entry.source.key]
                self._discarded(entry.source, ends, entry.retained_ns)
            if early := sum(entry.retained_ns >= expired_ns for entry, _ in deleted):
                self.evicted += early
                log.info("retained task logs deleted early to free space", allocations=early)

    def _expired_ns(self) -> int:
        """Return the `retained_ns` before which archives are too old, even if the clock is or was wrong."""
        clock = self._clock
        max_age = self._retention.max_age
        is_noted = self._newest_at and self._newest_at[-1][1] == self._newest_ns
        if is_future(self._newest_ns, clock.now_ns()) and not is_noted:
            self._newest_at.append((clock.monotonic(), self._newest_ns))
        expired_ns = clock.now_ns() - max_age if steady_s(clock) * SECOND >= max_age else 0
        while self._newest_at and self._newest_at[0][0] < clock.monotonic() - max_age / SECOND:
            expired_ns = max(expired_ns, self._newest_at.popleft()[1] + 1)
        return expired_ns

    def _discarded(self, source: Source, ends: FileEnds, retained_ns: int) -> None:
        for listener in self.on_discard:
            listener(source, ends, retained_ns)

    def _path(self, source: Source) -> str:
        return os.path.join(self.directory, f"{source.key}{_SUFFIX}")

    # -- in a thread ------------------------------------------------------------------------------

    def _scan(self) -> list[Retained]:
        try:
            names = os.listdir(self.directory)
        except FileNotFoundError:
            return []
        except OSError as error:
            log.error("failed to list retained task logs", path=self.directory, error=str(error))
            return []
        entries = []
        for name in names:
            path = os.path.join(self.directory, name)
            try:
                if name.endswith(f"{_SUFFIX}.new"):
                    os.unlink(path)
                elif name.endswith(_SUFFIX):
                    entries.append(_retained(ArchiveFiles(path).manifest, path))
            except OSError as error:
                log.warning("retained task logs are unreadable", path=path, error=str(error))
                with contextlib.suppress(OSError):
                    if os.stat(path).st_mtime_ns < self._clock.now_ns() - self._retention.max_age:
                        os.unlink(path)
        return sorted(entries, key=lambda item: item.retained_ns)

    def _archive(self, source: Source, retained_ns: int) -> tuple[Retained | None, FileEnds]:
        ends: FileEnds = {}
        try:
            files = DirectoryFiles(self._alloc_root(source.alloc_id))
            log_files = archive.readable_files(source, files)
            for log_file in log_files:
                if log_file.segment.size:
                    ends.setdefault(log_file.name, []).append(
                        LogPosition(log_file.number, log_file.segment.size)
                    )
            if not ends or not self._retention.enabled:
                return None, ends
            os.makedirs(self.directory, mode=0o700, exist_ok=True)
            # Removing the originals frees more than this, if they are on the same disk.
            available_bytes = shutil.disk_usage(self.directory).free // 2
            max_bytes = min(self._retention.max_bytes // ALLOCATION_SHARE, available_bytes)
            if sum(log_file.segment.size for log_file in log_files) > max_bytes:
                log.warning(
                    "task logs are too large; retaining only their end",
                    alloc_id=source.alloc_id,
                    bytes=max_bytes,
                )
            path = self._path(source)
            manifest = archive.write(
                path, source, log_files, max_bytes=max_bytes, retained_ns=retained_ns
            )
            return _retained(manifest, path), ends
        except OSError as error:
            self.failures += 1
            log.error("failed to retain task logs", alloc_id=source.alloc_id, error=str(error))
            return None, ends

    def _evict(self, retained: list[Retained], expired_ns: int) -> list[tuple[Retained, FileEnds]]:
        max_bytes = self._retention.max_bytes
        with contextlib.suppress(OSError):
            disk = shutil.disk_usage(self.directory)
            reserve = int((disk.used + disk.free) * self._retention.min_free_percent / 100)
            max_bytes = min(
                max_bytes, sum(entry.charge for entry in retained) + disk.free - reserve
            )
        deleted = []
        for entry in eviction.choose(retained, expired_ns=expired_ns, max_bytes=max_bytes):
            path = self._path(entry.source)
            ends = dict(_end_positions(path)) if self.on_discard else {}
            try:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(path)
            except OSError as error:
                log.warning("failed to delete retained task logs", path=path, error=str(error))
            else:
                deleted.append((entry, ends))
        return deleted


def _retained(manifest: Manifest, path: str) -> Retained:
    return Retained(
        source=manifest.source,
        retained_ns=manifest.retained_ns,
        first_ns=manifest.first_ns,
        last_ns=manifest.last_ns,
        disk_bytes=os.stat(path).st_size,
    )


def _end_positions(path: str) -> Iterator[tuple[str, list[LogPosition]]]:
    with contextlib.suppress(OSError):
        for name, files in ArchiveFiles(path).manifest.files.items():
            yield name, [LogPosition(file.number, file.size) for file in files if file.size]


class _MovingFiles:
    """LogFiles that switch to the archive once it exists.

    The archive is complete before the directory is removed. So a result from the directory is valid if there is still
    no archive afterward.
    """

    def __init__(self, directory: DirectoryFiles, archive_path: str) -> None:
        self._directory = directory
        self._archive_path = archive_path
        self._archive: ArchiveFiles | None = None

    def numbers(self, name: str) -> list[int]:
        numbers = self._directory.numbers(name) if self._archive is None else []
        archived = self._archived()
        return numbers if archived is None else archived.numbers(name)

    def open(self, name: str, number: int) -> Segment:
        if self._archive is None:
            with contextlib.suppress(FileNotFoundError):
                return self._directory.open(name, number)
        return (self._archived() or self._directory).open(name, number)

    def looks_idle(self, name: str, number: int, size: int) -> bool:
        return self._archive is None and self._directory.looks_idle(name, number, size)

    def _archived(self) -> ArchiveFiles | None:
        if self._archive is None:
            with contextlib.suppress(FileNotFoundError):
                self._archive = ArchiveFiles(self._archive_path)
        return self._archive
