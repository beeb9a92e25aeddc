"""A file system that fails on command: python -m nomadpy.faults.disk.faultfs BACKING MOUNT SOCKET [--seed N] [--map].

Operations pass through to BACKING/tree. The Unix socket accepts one JSON command per line and replies to each:

    {"do": "fault", "operations": ["write", "fsync"], "error": "EIO", "pattern": "segment", "probability": 0.1}
    {"do": "fault", "operations": ["fsync"], "delay_s": 0.5}        a slow disk
    {"do": "fault", "operations": ["fsync", "fsyncdir"], "lie": true}      a disk that ignores syncs
    {"do": "space", "free": 4096}                                   a nearly full disk; null removes the limit
    {"do": "clear"}                                                 remove all faults and perform the ignored syncs
    {"do": "cut", "torn": 0.5}                                      cut the power (see unsynced.py); later operations fail
    {"do": "state"}                                                 report unsynced changes and counters

direct_io bypasses the page cache, so every write reaches this process. Shared memory mappings, such as SQLite's WAL
index, require --map. In that case, kill the process before cutting the power.

Before libfuse unlinks or replaces a file that is open, it renames the file to a hidden name. That includes a file that
was just closed, because the kernel reports a close asynchronously. The hidden name never reaches the tree. Both cases
look the same here, so both meet the rules for "unlink". Such a file is unusable once its directory has been removed.
"""

import argparse
import errno
import os
import re
import shutil
import socket
import threading
from pathlib import Path
from typing import Any, Literal

import msgspec

from nomadpy.faults.disk.libfuse import mfusepy
from nomadpy.faults.disk.rules import Rule, Rules, Space
from nomadpy.faults.disk.unsynced import Unsynced
from nomadpy.runtime.entropy import SeededEntropy

TREE = "tree"
SPARE = "spare"

_HIDDEN_NAME = re.compile(r"\.fuse_hidden[0-9a-f]{16}")
_STATUS = ("st_mode", "st_nlink", "st_size", "st_uid", "st_gid", "st_ino", "st_blocks")
_SPACE = (
    "f_bavail", "f_bfree", "f_blocks", "f_bsize", "f_favail", "f_ffree", "f_files", "f_flag", "f_frsize", "f_namemax",
)  # fmt: skip


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A request on the control socket."""

    do: Literal["fault", "space", "clear", "cut", "state"]
    operations: list[str] = []
    pattern: str = ""
    probability: float = 1.0
    error: str = ""
    delay_s: float = 0.0
    lie: bool = False
    free: int | None = None
    torn: float = 0.0


class FaultFS(mfusepy.Operations):  # type: ignore[misc]
    """The FUSE operations, called from many threads. File handles are those of the backing files."""

    use_ns = True

    def __init__(self, backing: Path, seed: str) -> None:
        self.tree = backing / TREE
        spare = backing / SPARE
        shutil.rmtree(spare, ignore_errors=True)
        for directory in (self.tree, spare):
            directory.mkdir(parents=True, exist_ok=True)
        self.rules = Rules(SeededEntropy(f"{seed}/rules"))
        self._entropy = SeededEntropy(f"{seed}/cut")
        self._space = Space()
        self._unsynced = Unsynced(self.tree, spare)
        self._hidden: dict[str, str] = {}
        """Maps each hidden name to its file's path outside the tree."""
        self._lock = threading.RLock()
        self._off = False

    # -- commands ---------------------------------------------------------------------------------------------

    def obey(self, command: Command) -> dict[str, Any]:
        """Execute a control command. Raises ValueError if it is invalid."""
        if command.do == "fault":
            rule = Rule(
                operations=command.operations,
                pattern=command.pattern,
                probability=command.probability,
                error=command.error,
                delay_s=command.delay_s,
                lie=command.lie,
            )
            self.rules.add(rule)
        elif command.do == "clear":
            lied = self.rules.clear()
            with self._lock:
                self._space.free = None
                if lied:
                    self._unsynced.all_synced()
        elif command.do == "space":
            with self._lock:
                self._space.free = command.free
        elif command.do == "cut":
            with self._lock:
                self._off = True
                lost = self._unsynced.cut(self._entropy, command.torn)
            self.rules.clear()
            return {"files": lost.files, "sectors": lost.sectors, "names": lost.names}
        with self._lock:
            return {
                "files": self._unsynced.files,
                "names": self._unsynced.names,
                "counts": dict(self.rules.counts),
                "free": self._space.free,
            }

    def _apply_rules(self, operation: str, path: str) -> bool:
        self._check_power()
        lie = self.rules.meet(operation, path)
        self._check_power()
        return lie

    def _check_power(self) -> None:
        if self._off:
            raise OSError(errno.EIO, "the power is off")

    def _real(self, path: str) -> str:
        return self._hidden.get(os.path.basename(path), f"{self.tree}{path}")

    # -- reading ----------------------------------------------------------------------------------------------

    def getattr(self, path: str, fh: int | None = None) -> dict[str, Any]:
        self._check_power()
        status = os.lstat(self._real(path)) if fh is None else os.fstat(fh)
        attributes = {name: getattr(status, name) for name in _STATUS}
        for name in ("atime", "mtime", "ctime"):
            attributes[f"st_{name}"] = getattr(status, f"st_{name}_ns")
        return attributes

    def readdir(self, path: str, fh: int) -> list[str]:  # noqa: ARG002
        self._check_power()
        return [".", "..", *os.listdir(self._real(path))]

    def readlink(self, path: str) -> str:
        return os.readlink(self._real(path))

    def statfs(self, path: str) -> dict[str, int]:  # noqa: ARG002
        status = os.statvfs(self.tree)
        stats = {name: getattr(status, name) for name in _SPACE}
        with self._lock:
            free = self._space.free
        if free is not None:
            stats["f_bavail"] = stats["f_bfree"] = free // status.f_frsize
        return stats

    def read(self, path: str, size: int, offset: int, fh: int) -> bytes:
        self._apply_rules("read", path)
        return os.pread(fh, size, offset)

    def open(self, path: str, flags: int) -> int:
        self._apply_rules("open", path)
        access = flags & os.O_ACCMODE
        # The kernel supplies write offsets, and old data must be readable for rollback.
        if access != os.O_RDONLY:
            access = os.O_RDWR
        handle = os.open(self._real(path), access | os.O_CLOEXEC)
        if flags & os.O_TRUNC:
            with self._lock:
                self._resize(handle, 0)
        return handle

    def release(self, path: str, fh: int) -> int:  # noqa: ARG002
        os.close(fh)
        return 0

    def flush(self, path: str, fh: int) -> int:  # noqa: ARG002
        return 0

    def opendir(self, path: str) -> int:  # noqa: ARG002
        self._check_power()
        return 0

    def releasedir(self, path: str, fh: int) -> int:  # noqa: ARG002
        return 0

    # -- bytes ------------------------------------------------------------------------------------------------

    def write(self, path: str, data: bytes, offset: int, fh: int) -> int:
        self._apply_rules("write", path)
        with self._lock:
            self._check_power()
            grows = max(0, offset + len(data) - os.fstat(fh).st_size)
            granted = self._space.take(grows)
            data = data[: len(data) - (grows - granted)]
            self._unsynced.before_write(fh, offset, len(data))
            return os.pwrite(fh, data, offset)

    def truncate(self, path: str, length: int, fh: int | None = None) -> int:
        self._apply_rules("truncate", path)
        with self._lock:
            self._check_power()
            handle = os.open(self._real(path), os.O_RDWR | os.O_CLOEXEC) if fh is None else fh
            try:
                self._resize(handle, length)
            finally:
                if fh is None:
                    os.close(handle)
        return 0

    def _resize(self, handle: int, length: int) -> None:
        self._space.give(os.fstat(handle).st_size - length)
        self._unsynced.before_truncate(handle, length)
        os.ftruncate(handle, length)

    def fsync(self, path: str, datasync: int, fh: int) -> int:  # noqa: ARG002
        if not self._apply_rules("fsync", path):
            with self._lock:
                self._check_power()
                self._unsynced.file_synced(fh)
        return 0

    # -- names ------------------------------------------------------------------------------------------------

    def create(self, path: str, mode: int, fi: Any = None) -> int:
        self._apply_rules("create", path)
        flags = fi if isinstance(fi, int) else 0
        with self._lock:
            self._check_power()
            if self._space.free == 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
            return self._unsynced.create(path, (flags & os.O_EXCL) | os.O_RDWR, mode)

    def rename(self, old: str, new: str) -> int:
        if _HIDDEN_NAME.fullmatch(os.path.basename(new)):
            self._hide(old, os.path.basename(new))
            return 0
        with self._lock:
            has_begun = self._unsynced.replaces_open_file(new)
        # An error halfway through a replacement would delete the target, which no real rename does.
        if not has_begun:
            self._apply_rules("rename", new)
        with self._lock:
            self._check_power()
            self._unsynced.rename(old, new)
        return 0

    def _hide(self, path: str, hidden_name: str) -> None:
        self._apply_rules("unlink", path)
        with self._lock:
            self._check_power()
            size = os.lstat(self._real(path)).st_size
            self._hidden[hidden_name] = self._unsynced.unlink_open(path)
            self._space.give(size)

    def unlink(self, path: str) -> int:
        with self._lock:
            if kept := self._hidden.pop(os.path.basename(path), None):
                self._check_power()
                self._unsynced.discard(kept)
                return 0
        self._apply_rules("unlink", path)
        with self._lock:
            self._check_power()
            size = os.lstat(self._real(path)).st_size
            self._unsynced.unlink(path)
            self._space.give(size)
        return 0

    def mkdir(self, path: str, mode: int) -> int:
        self._apply_rules("mkdir", path)
        with self._lock:
            self._check_power()
            self._unsynced.mkdir(path, mode)
        return 0

    def rmdir(self, path: str) -> int:
        self._apply_rules("rmdir", path)
        with self._lock:
            self._check_power()
            self._unsynced.rmdir(path)
        return 0

    def symlink(self, target: str, source: str) -> int:
        with self._lock:
            self._check_power()
            self._unsynced.symlink(target, source)
        return 0

    def link(self, target: str, source: str) -> int:
        with self._lock:
            self._check_power()
            self._unsynced.link(target, source)
        return 0

    def fsyncdir(self, path: str, datasync: int, fh: int) -> int:  # noqa: ARG002
        if not self._apply_rules("fsyncdir", path):
            with self._lock:
                self._check_power()
                self._unsynced.directory_synced(path)
        return 0

    # -- what a power cut leaves alone ------------------------------------------------------------------------

    def chmod(self, path: str, mode: int) -> int:
        os.chmod(self._real(path), mode)
        return 0

    def chown(self, path: str, uid: int, gid: int) -> int:
        os.chown(self._real(path), uid, gid, follow_symlinks=False)
        return 0

    def utimens(self, path: str, times: tuple[int, int] | None = None) -> int:
        if times is None:
            os.utime(self._real(path), follow_symlinks=False)
        else:
            os.utime(self._real(path), ns=times, follow_symlinks=False)
        return 0


def _control(files: FaultFS, listener: socket.socket) -> None:
    while True:
        connection, _ = listener.accept()
        with connection, connection.makefile("rwb") as stream:
            for line in stream:
                try:
                    response = files.obey(msgspec.json.decode(line, type=Command))
                except (ValueError, OSError, msgspec.MsgspecError) as error:
                    response = {"error": f"{type(error).__name__}: {error}"}
                stream.write(msgspec.json.encode(response) + b"\n")
                stream.flush()


def main() -> None:
    """Serve until unmounted."""
    parser = argparse.ArgumentParser(prog="faultfs")
    parser.add_argument("backing", type=Path)
    parser.add_argument("mount", type=Path)
    parser.add_argument("socket", type=Path)
    parser.add_argument("--seed", default="1")
    parser.add_argument("--map", action="store_true", help="allow shared memory mappings")
    chosen = parser.parse_args()
    files = FaultFS(chosen.backing.resolve(), chosen.seed)
    chosen.socket.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(chosen.socket))
    listener.listen(8)
    threading.Thread(target=_control, args=(files, listener), name="control", daemon=True).start()
    # A process that outlives its mount must not see stale names in the kernel's cache.
    options: dict[str, Any] = {"attr_timeout": 0, "entry_timeout": 0, "negative_timeout": 0}
    # A delayed operation occupies its thread.
    options["max_threads"] = 64
    if os.geteuid() == 0:
        options["allow_other"] = True
    mfusepy.FUSE(
        files,
        str(chosen.mount),
        foreground=True,
        fsname="faultfs",
        direct_io=not chosen.map,
        default_permissions=True,
        **options,
    )


if __name__ == "__main__":
    main()
