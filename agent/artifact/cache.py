"""Cache downloads that have a checksum, so later allocations on the node can reuse them.

The cache key includes the full source, headers and options, so knowing a checksum is not enough to get a file.
"""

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
        self._directory = folder
        self._max_bytes = most_bytes

    def take(self, key: str, target: Path) -> bool:
        """Copy a cached file to `target`. Returns False on a cache miss."""
        cached = self._directory / key
        try:
            shutil.copyfile(cached, target)
            os.utime(cached)
        except OSError:
            target.unlink(missing_ok=True)
            return False
        return True

    def keep(self, key: str, source: Path) -> None:
        """Cache a copy of the file if it fits."""
        temp_path = self._directory / f".{key}.new"
        try:
            if source.stat().st_size > self._max_bytes:
                return
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            shutil.copyfile(source, temp_path)
            temp_path.replace(self._directory / key)
            self._evict()
        except OSError:
            # If the copy does not fit, the next allocation downloads it again.
            with contextlib.suppress(OSError):
                temp_path.unlink(missing_ok=True)

    def _evict(self) -> None:
        files = [(file, file.stat()) for file in self._directory.iterdir()]
        total = sum(facts.st_size for _, facts in files)
        for file, status in sorted(files, key=lambda entry: entry[1].st_mtime_ns):
            if total <= self._max_bytes:
                return
            file.unlink(missing_ok=True)
            total -= status.st_size
