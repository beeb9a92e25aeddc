"""Compute the digests that tell whether a volume still holds the files that it was seeded with.

Tasks control the volume's contents, so the scan is bounded and follows no symlink.
"""

import contextlib
import os
import stat
from collections.abc import Callable, Iterator

from nomadpy.models.nodes.volume_contents import DIGEST_TIMEOUT_S, DigestRequest, VolumeDigest
from nomadpy.runtime.archives.tree_digest import TreeDigest

_MAX_DEPTH = 100
_NO_FOLLOW = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY


class _TooLargeError(Exception):
    """The volume holds more than any of the trees that the caller compares it with."""


def digest_directory(
    path: str, request: DigestRequest, monotonic: Callable[[], float]
) -> VolumeDigest:
    """Scan a volume. This blocks for up to DIGEST_TIMEOUT_S. A problem names no file, because those are the tasks' data."""
    scan = _Scan(request, monotonic)
    try:
        with _closing(os.open(path, os.O_RDONLY | os.O_DIRECTORY)) as root:
            scan.add_directory("", root)
    except _TooLargeError:
        return VolumeDigest()
    except TimeoutError:
        return VolumeDigest(problem=f"reading it takes more than {DIGEST_TIMEOUT_S} seconds")
    except FileNotFoundError:
        return VolumeDigest()  # Something is deleting its files.
    except OSError as error:
        return VolumeDigest(problem=f"its node cannot read it: {error.strerror}")
    return VolumeDigest(exact=scan.digest.exact, contents=scan.digest.contents)


class _Scan:
    def __init__(self, request: DigestRequest, monotonic: Callable[[], float]) -> None:
        self.digest = TreeDigest()
        self._request = request
        self._monotonic = monotonic
        self._deadline = monotonic() + DIGEST_TIMEOUT_S

    def add_directory(self, name: str, directory: int) -> None:
        if name.count("/") > _MAX_DEPTH:
            raise _TooLargeError
        self.digest.add_directory(name, os.fstat(directory))
        for child in sorted(os.listdir(directory)):
            if self._monotonic() > self._deadline:
                raise TimeoutError
            path, status = os.path.join(name, child), os.lstat(child, dir_fd=directory)
            if stat.S_ISLNK(status.st_mode):
                self.digest.add_link(path, status, os.readlink(child, dir_fd=directory))
            elif stat.S_ISDIR(status.st_mode):
                flags = _NO_FOLLOW | os.O_DIRECTORY
                with _closing(os.open(child, flags, dir_fd=directory)) as opened:
                    self.add_directory(path, opened)
            elif stat.S_ISREG(status.st_mode):
                self._add_file(path, child, directory)

    def _add_file(self, path: str, name: str, directory: int) -> None:
        with _closing(os.open(name, _NO_FOLLOW, dir_fd=directory)) as descriptor:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise FileNotFoundError
            if not status.st_size and path in self._request.mount_points:
                return
            limit = self._request.max_bytes
            if limit is not None and self.digest.file_bytes + status.st_size > limit:
                raise _TooLargeError
            with open(descriptor, "rb", closefd=False) as file:
                self.digest.add_file(path, status, file)


@contextlib.contextmanager
def _closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)
