"""Lease each allocation a UID of its own, from `client { users { dynamic_user_min, dynamic_user_max } }`.

A lease is a file in the allocation's directory, out of its tasks' reach. It therefore survives agent restarts and ends
exactly when the allocation's files are removed. The GID equals the UID.
"""

import contextlib
import grp
import os
import pwd
import threading
import zlib
from collections.abc import Callable
from pathlib import Path

from nomadpy.agent.drivers.base import DriverError, TaskPaths
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime.files.atomic_file import replace_file
from nomadpy.runtime.files.presence import exists

DEFAULT_IDS = range(80_000, 90_000)
HOME = "/local"
_SUFFIX = ".uid"
_MAX_ID = (1 << 31) - 1


class DynamicUsers:
    """The leases of one node. Methods may be called from any thread."""

    def __init__(self, ids: range = DEFAULT_IDS, alloc_dir: str = "") -> None:
        """Load the leases of the allocations in `alloc_dir`."""
        self.ids = ids
        self._lock = threading.Lock()
        self._leases: dict[Path, int] = {}
        if alloc_dir:
            for file in Path(alloc_dir).resolve().glob(f"*/{STATE_DIR}/*{_SUFFIX}"):
                with contextlib.suppress(FileNotFoundError):
                    self._leases[file] = int(file.read_text())

    def check_range(self) -> None:
        """Raise ValueError if the range is empty or includes root."""
        if not 0 < self.ids.start < self.ids.stop <= _MAX_ID + 1:
            raise ValueError(
                f"dynamic_users needs 0 < dynamic_user_min <= dynamic_user_max <= {_MAX_ID} in"
                f" client {{ users }}, not {self.ids.start} and {self.ids.stop - 1}"
            )

    def leased(self, paths: TaskPaths) -> int | None:
        """Return the task's UID, or None if it has no lease. Does not block."""
        return self._leases.get(_lease_file(paths))

    def lease(self, paths: TaskPaths) -> int:
        """Return the UID of the task's allocation, leasing one if needed. Blocks. Raises DriverError, OSError."""
        file = _lease_file(paths)
        with self._lock:
            self._leases = {path: uid for path, uid in self._leases.items() if exists(path)}
            siblings = (uid for path, uid in self._leases.items() if path.parent == file.parent)
            uid = next(siblings, None) or self._unused(str(file.parent))
            _write(file, uid)
            self._leases[file] = uid
        return uid

    def _unused(self, key: str) -> int:
        in_use = set(self._leases.values())
        # Each allocation starts elsewhere in the range, so a UID is rarely reused soon after its release.
        start = zlib.crc32(os.fsencode(key))
        for step in range(len(self.ids)):
            uid = self.ids[(start + step) % len(self.ids)]
            if uid not in in_use and not _exists(pwd.getpwuid, uid) | _exists(grp.getgrgid, uid):
                return uid
        raise DriverError(
            f"all dynamic users from {self.ids.start} to {self.ids.stop - 1} are in use: run"
            " `nomadpy system gc` (which also deletes stopped jobs), or raise dynamic_user_max in client { users }",
            recoverable=True,
        )


def user_name(uid: int) -> str:
    """Return the name of a dynamic user and of its group."""
    return f"nomad-{uid}"


def account_entries(uid: int) -> dict[str, str]:
    """Return the line that each account file needs for a dynamic user, by path."""
    name = user_name(uid)
    return {
        "/etc/passwd": f"{name}:x:{uid}:{uid}:Dynamic user:{HOME}:/usr/sbin/nologin\n",
        "/etc/group": f"{name}:x:{uid}:\n",
    }


def take_over_disk(paths: TaskPaths, uid: int, gid: int, dynamic: range) -> None:
    """Give a task the files that its predecessor left on a sticky or migrated disk. Blocks. Raises OSError.

    The predecessor is the owner of `local`, or any dynamic user. Files of other users keep their owners.
    """
    try:
        before = os.lstat(paths.local)
    except FileNotFoundError:
        uids, gids = set[int](), set[int]()
    else:
        uids, gids = {before.st_uid} - {0}, {before.st_gid} - {0}
    if uid not in dynamic and not any(candidate in dynamic for candidate in uids):
        return
    for top in (paths.local, os.path.join(paths.alloc, "data")):
        if not os.path.lexists(top):
            continue
        # Never follows a symlink: other tasks of the allocation may already be running.
        for _, directories, files, parent in os.fwalk(top):
            for name in (*directories, *files):
                with contextlib.suppress(FileNotFoundError):
                    status = os.lstat(name, dir_fd=parent)
                    if status.st_uid != uid and (status.st_uid in uids or status.st_uid in dynamic):
                        group = gid if status.st_gid in gids or status.st_gid in dynamic else -1
                        os.chown(name, uid, group, dir_fd=parent, follow_symlinks=False)


def _lease_file(paths: TaskPaths) -> Path:
    task = Path(paths.task)
    return task.parent / STATE_DIR / f"{task.name}{_SUFFIX}"


def _exists(lookup: Callable[[int], object], number: int) -> bool:
    try:
        lookup(number)
    except KeyError:
        return False
    return True


def _write(file: Path, uid: int) -> None:
    file.parent.parent.mkdir(mode=0o711, exist_ok=True)
    file.parent.mkdir(mode=0o700, exist_ok=True)
    replace_file(file, str(uid).encode(), 0o644)
