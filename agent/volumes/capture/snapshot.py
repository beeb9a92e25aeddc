"""Capture volumes at one point in time. Everything blocks, and raises OSError or CopyError."""

import os
import time
from collections.abc import Callable, Container, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path

from msgspec.structs import replace

from nomadpy.agent.volumes.capture import files
from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.mapping import MappedCopy, fits_in_memory
from nomadpy.agent.volumes.capture.tree import SETTLE_NS, Entry, Tree, key_of, unique_version
from nomadpy.runtime.files.presence import exists

ATTEMPTS = 4
_MAX_TIMEOUTS = 2
_STAGING_ROUNDS = 3
_RETRY_S = 0.5
_MAX_THREADS = 4
_MIN_MAPPED_BYTES, _MAX_MAPPED_FILES = 1 << 20, 1000

Check = Callable[[], None]
Pause = Callable[[], AbstractContextManager[Check]]
"""Pauses the writers. The check raises CopyError once the time is up, and so does the exit if they resumed early."""


class Snapshot:
    """One volume's part of a capture. held: the versions that the caller already has, which need no local copy."""

    def __init__(self, tree: Tree, staging: Path, held: Container[str] = ()) -> None:
        staging.mkdir()
        self.tree = tree
        self._staging = staging
        self._held = held
        self._staged: dict[str, str] = {}
        self._renamed: dict[str, str] = {}
        self._mapped: dict[str, MappedCopy | None] = {}

    def entries(self) -> list[Entry]:
        """Return the captured entries. Each version is either held or at `staged_path`."""
        return [
            replace(entry, version=name) if (name := self._renamed.get(entry.version)) else entry
            for entry in self.tree.listing.entries.values()
        ]

    def staged_path(self, entry: Entry) -> Path:
        """Return the location of a file's local copy."""
        return self._staging / key_of(entry.version)

    def pending(self) -> list[Entry]:
        """Return the listed files that have no reliable copy."""
        by_version = {
            version: entry
            for entry in self.tree.listing.entries.values()
            if (version := entry.version)
            and version not in self._held
            and version != self._staged.get(key_of(version))
        }
        return list(by_version.values())

    def stage(self, *, only_new: bool = False) -> None:
        """Copy the pending files while the writers run. The next scan shows which of the copies are still valid.

        only_new: skip the files that have an outdated copy.
        """
        listing, self._renamed = self.tree.listing, {}
        for entry in self.pending():
            if only_new and exists(self.staged_path(entry)):
                continue
            with self.tree.open(entry) as source:
                if source is None:
                    continue
                is_settled = entry.path not in listing.recent and entry.matches(os.fstat(source))
                if is_settled:
                    self.tree.watch(source)
                self._copy(source, entry, lambda: None)
                if is_settled and self._has_digest(entry):
                    self._staged[key_of(entry.version)] = entry.version

    def map_busy_files(self, stack: ExitStack) -> None:
        """Prepare the comparison of the large files that keep changing. `finish` uses this until `stack` is closed."""
        stack.callback(self._mapped.clear)
        busy = [entry for entry in self.pending() if entry.size >= _MIN_MAPPED_BYTES]
        if not self.tree.has_coherent_mappings or not fits_in_memory(
            sum(entry.size for entry in busy)
        ):
            return
        for entry in sorted(busy, key=lambda entry: -entry.size)[:_MAX_MAPPED_FILES]:
            # A file that has no copy yet, or cannot be mapped, is read instead.
            with (
                suppress(OSError),
                self.tree.open(entry) as source,
                files.opened(self.staged_path(entry), os.O_RDWR) as target,
            ):
                if source is not None:
                    self._staged.pop(key := key_of(entry.version), None)
                    self._mapped[key] = files.map_copy(stack, source, target)

    def finish(self, check: Check) -> None:
        """Bring the copies up to date while the writers are paused."""
        self.tree.scan(check)
        threads = min(len(os.sched_getaffinity(0)), _MAX_THREADS)
        for entry in self.pending():
            with self.tree.open(entry) as source:
                if source is not None:
                    self._copy(
                        source, entry, check, self._mapped.get(key_of(entry.version)), threads
                    )
                if source is None or not entry.matches(os.fstat(source)):
                    raise CopyError(
                        "the volume changed while its tasks were paused; stop the other process that writes to it"
                    )
            self._renamed[entry.version] = unique_version(entry.version)

    def check_space(self) -> None:
        """Fail if the staging directory's disk has become too full."""
        files.require_space(self._staging, reserve=files.STAGING_RESERVE)

    def _copy(
        self,
        source: int,
        entry: Entry,
        check: Check,
        mapped: MappedCopy | None = None,
        threads: int = 1,
    ) -> None:
        def check_all() -> None:
            check()
            self.check_space()

        self._staged.pop(key_of(entry.version), None)
        with files.opened(self.staged_path(entry), os.O_RDWR | os.O_CREAT) as target:
            files.copy_contents(source, target, check_all, mapped, threads)

    def _has_digest(self, entry: Entry) -> bool:
        if (expected := self.tree.listing.digests.get(entry.path)) is None:
            return True
        with files.opened(self.staged_path(entry), os.O_RDONLY) as fd:
            return files.content_digest(fd) == expected


def capture(snapshots: Sequence[Snapshot], pause: Pause) -> int:
    """Capture volumes that have been scanned, and return the moment in Unix nanoseconds."""
    attempts = timeouts = 0
    while not _stage_until_quiet(snapshots):
        try:
            with ExitStack() as mappings:
                _prepare_pause(snapshots, mappings)
                with pause() as check:
                    for snapshot in snapshots:
                        snapshot.finish(check)
            break
        except CopyError as error:
            attempts += 1
            timeouts += error.problem == "pause"
            if attempts == ATTEMPTS or timeouts == _MAX_TIMEOUTS or error.problem == "space":
                raise
        time.sleep(_RETRY_S * attempts)  # noqa: TID251 - its own process, no Clock
    return snapshots[0].tree.listing.time_ns


def _stage_until_quiet(snapshots: Sequence[Snapshot]) -> bool:
    """Return True if nothing changed while the files were copied, so that no pause is needed."""
    busy_rounds = 0
    # With timestamps in whole seconds, a file needs three waits to settle.
    for _ in range(2 * _STAGING_ROUNDS):
        for snapshot in snapshots:
            snapshot.stage()
        was_settled = not any(snapshot.tree.listing.recent for snapshot in snapshots)
        is_unchanged = _rescan(snapshots)
        if is_unchanged and was_settled and not any(snapshot.pending() for snapshot in snapshots):
            return True
        if is_unchanged and any(snapshot.tree.listing.recent for snapshot in snapshots):
            time.sleep(SETTLE_NS / 1e9)  # noqa: TID251
            is_unchanged = _rescan(snapshots)
        busy_rounds += not is_unchanged
        if busy_rounds == _STAGING_ROUNDS - 1:
            break
    return False


def _prepare_pause(snapshots: Sequence[Snapshot], mappings: ExitStack) -> None:
    """Leave as little as possible for the pause. The slowest steps come first, because changes pile up in the meantime."""
    for snapshot in snapshots:
        snapshot.map_busy_files(mappings)
    for snapshot in snapshots:
        snapshot.stage()
    # A file that first changed during that round would have to be copied in full.
    for snapshot in snapshots:
        snapshot.tree.scan()
        snapshot.stage(only_new=True)


def _rescan(snapshots: Sequence[Snapshot]) -> bool:
    """Return whether the entries are the same as before."""
    before = [snapshot.tree.listing.entries for snapshot in snapshots]
    return before == [snapshot.tree.scan().entries for snapshot in snapshots]
