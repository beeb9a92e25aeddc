"""Read mount tables, and identify a file regardless of the bind mount or mount namespace it is reached through."""

import os
import re
from typing import NamedTuple

_ESCAPE = re.compile(rb"\\([0-7]{3})")


class Location(NamedTuple):
    """A file system's device number and a path within that file system."""

    device: str
    path: str

    def contains(self, other: Location) -> bool:
        """Return whether `other` is this location or below it."""
        return self.device == other.device and _contains(self.path, other.path)


class Mount(NamedTuple):
    """One line of mountinfo; see proc(5)."""

    source: Location
    point: str
    writable: bool


class MountTable:
    """A snapshot of one process's mounts. Methods take absolute paths without symlinks."""

    def __init__(self, process: int | str = "thread-self", *, only: str = "") -> None:
        """only: skip all other mount points, which is much faster. Blocks. Raises OSError."""
        target = os.fsencode(only)
        with open(f"/proc/{process}/mountinfo", "rb") as table:
            lines = [line.split(b" ", 6) for line in table]
        self.mounts = [
            Mount(
                Location(device.decode(), _unescape(root).removesuffix("//deleted")),
                _unescape(point),
                options.startswith(b"rw"),
            )
            for _, _, device, root, point, options, _ in lines
            if not target or point == target
        ]

    def locate(self, path: str) -> Location:
        """Return where a path is stored. The device is "" in a chroot whose root is not a mount point."""
        # Of several mounts at one mount point, the last is visible.
        enclosing = [mount for mount in reversed(self.mounts) if _contains(mount.point, path)]
        if not enclosing:
            return Location("", path)
        mount = max(enclosing, key=lambda mount: len(mount.point))
        return Location(mount.source.device, _rebase(path, mount.point, mount.source.path))

    def aliases(self, path: str) -> set[str]:
        """Return `path` and every other path that leads to the same file through a bind mount."""
        location = self.locate(path)
        candidates = {
            _rebase(location.path, mount.source.path, mount.point)
            for mount in self.mounts
            if mount.source.contains(location)
        }
        return {path, *(other for other in candidates - {path} if self.locate(other) == location)}

    def points_below(self, directory: str) -> list[str]:
        """Return the mount points inside a directory or any of its aliases, newest first."""
        prefixes = tuple(f"{alias}/" for alias in self.aliases(directory))
        return [mount.point for mount in reversed(self.mounts) if mount.point.startswith(prefixes)]


def _contains(directory: str, path: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


def _rebase(path: str, old: str, new: str) -> str:
    return os.path.normpath(os.path.join(new, path[len(old) :].lstrip("/")))


def _unescape(field: bytes) -> str:
    return os.fsdecode(_ESCAPE.sub(lambda code: bytes([int(code[1], 8)]), field))
