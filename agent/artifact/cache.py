"""Cache downloads that have a checksum, so later allocations on the node can reuse them.

The cache key includes the full source, headers and options, so knowing a checksum is not enough to get a file.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
from pathlib import Path

import msgspec


def key_of(*parts: object) -> str:
    """Return a cache key that reveals nothing about its parts."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()


class ArtifactCache:
    """An on-disk LRU cache of downloads. Methods block and never raise."""

    def __init__(self, folder: Path, most_bytes: int) -> None:
        self._folder = folder
        self._most_bytes = most_bytes

    def take(self, key: str, target: Path) -> bool:
        """Copy a cached file to `target`. Returns False on a cache miss."""
        kept = self._folder / key
        try:
            shutil.copyfile(kept, target)
            os.utime(kept)
        except OSError:
            target.unlink(missing_ok=True)
            return False
        return True

    def keep(self, key: str, source: Path) -> None:
        """Cache a copy of the file if it fits."""
        beside = self._folder / f".{key}.new"
        try:
            if source.stat().st_size > self._most_bytes:
                return
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            shutil.copyfile(source, beside)
            beside.replace(self._folder / key)
            self._make_room()
        except OSError:
            # If the copy does not fit, the next allocation downloads it again.
            with contextlib.suppress(OSError):
                beside.unlink(missing_ok=True)

    def _make_room(self) -> None:
        files = [(file, file.stat()) for file in self._folder.iterdir()]
        total = sum(facts.st_size for _, facts in files)
        for file, facts in sorted(files, key=lambda one: one[1].st_mtime_ns):
            if total <= self._most_bytes:
                return
            file.unlink(missing_ok=True)
            total -= facts.st_size
