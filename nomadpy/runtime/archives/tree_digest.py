"""Summarize a directory tree, so that a local directory and a volume on a node can be compared without sending either."""

import hashlib
import os
import stat
from typing import BinaryIO

_MAX_HASHED_BYTES = 64 << 20
"""A larger file is compared by its size and modification time."""
_LENGTH = 20


class TreeDigest:
    """Add the entries depth first and in sorted order, each with its relative path. The root's is ""."""

    def __init__(self) -> None:
        self.file_bytes = 0
        self._exact = hashlib.sha256()
        self._contents = hashlib.sha256()

    @property
    def exact(self) -> str:
        """A digest of all names, owners, modes and contents. Stack records store it, so it must never change."""
        return self._exact.hexdigest()[:_LENGTH]

    @property
    def contents(self) -> str:
        """The size and a digest of the files and links alone, which is the same in every checkout."""
        return f"{self.file_bytes}-{self._contents.hexdigest()[:_LENGTH]}"

    def add_directory(self, name: str, status: os.stat_result) -> None:
        """Add a directory, before its entries."""
        self._add_exact(name, status, None)

    def add_link(self, name: str, status: os.stat_result, target: str) -> None:
        """Add a symbolic link."""
        self._add_exact(name, status, target)
        self._contents.update(ascii((name, stat.S_IFLNK, target)).encode())

    def add_file(self, name: str, status: os.stat_result, file: BinaryIO) -> None:
        """Add a regular file. Raises OSError."""
        self.file_bytes += status.st_size
        if status.st_size > _MAX_HASHED_BYTES:
            self._add_exact(name, status, (status.st_size, status.st_mtime_ns))
            # An archive does not preserve nanoseconds.
            summary = f"{status.st_size} {status.st_mtime_ns // 10**9}"
        else:
            summary = hashlib.sha256(file.read(_MAX_HASHED_BYTES + 1)).hexdigest()
            self._add_exact(name, status, summary)
        self._contents.update(ascii((name, stat.S_IFREG, summary)).encode())

    def _add_exact(self, name: str, status: os.stat_result, content: object) -> None:
        entry = name, status.st_mode, status.st_uid, status.st_gid, content
        self._exact.update(ascii(entry).encode())


EMPTY_CONTENTS = TreeDigest().contents


def file_bytes_of(contents: str) -> int:
    """Return the size in a value of `TreeDigest.contents`, or 0 if it has none."""
    size, separator, _ = contents.partition("-")
    return int(size) if separator and size.isdecimal() else 0
