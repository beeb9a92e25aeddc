"""Record which directory each volume's tasks write to, so that a copy in its place is noticed.

A container keeps the directory that it mounted, even if the path then leads elsewhere. Everything blocks.
"""

import contextlib
import os
from pathlib import Path

import msgspec
import psutil
from msgspec.structs import replace

from nomadpy.agent.drivers.supervisor.process import boot_id
from nomadpy.runtime import logs
from nomadpy.runtime.files.atomic_file import replace_file

log = logs.get(__name__)

FILE = "volume-directories.json"
_STABLE_INODES = ("btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs", "zfs")
_MAX_FORMER = 4


class Directory(msgspec.Struct, frozen=True, kw_only=True):
    """A device number lasts for one boot. hardware: the machine on which the inode number outlasts it, or None."""

    boot_id: str
    device: int
    inode: int
    hardware: str | None

    def differs_from(self, earlier: Directory) -> bool:
        """Whether this is provably another directory. A provider may migrate a host by copying its files."""
        if self.boot_id == earlier.boot_id:
            return (self.device, self.inode) != (earlier.device, earlier.inode)
        is_comparable = earlier.hardware is not None and self.hardware == earlier.hardware
        return is_comparable and self.inode != earlier.inode


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """former_inodes: the directories that this one has replaced. is_displaced: the path leads to an outdated copy."""

    path: str
    directory: Directory
    has_writers: bool = False
    former_inodes: list[int] = []
    is_displaced: bool = False


def next_usage(usage: Usage, current: Directory, *, has_writers: bool) -> Usage:
    """Return the record after a look at the path. A copy that was made while nothing wrote becomes the volume. Pure."""
    if not current.differs_from(usage.directory):
        if usage.is_displaced and current.inode != usage.directory.inode:
            return usage
        return replace(usage, directory=current, has_writers=has_writers, is_displaced=False)
    # A former directory reappears when the disk that was mounted over it is missing.
    if usage.has_writers or usage.is_displaced or current.inode in usage.former_inodes:
        return replace(usage, is_displaced=True)
    return replace(accepting(usage, current), has_writers=has_writers)


def accepting(usage: Usage, current: Directory) -> Usage:
    """Return the record with `current` as the volume's directory. Pure."""
    former = [
        inode for inode in (*usage.former_inodes, usage.directory.inode) if inode != current.inode
    ]
    return Usage(path=usage.path, directory=current, former_inodes=former[-_MAX_FORMER:])


class Directories:
    """The records of one node, by volume ID. The caller serializes changes."""

    def __init__(self, state_dir: str, hardware: str = "") -> None:
        """state_dir: "" keeps the records in memory."""
        self._file = Path(state_dir, FILE) if state_dir else None
        self._hardware = hardware
        self._stored = _read(self._file) if self._file else {}
        self._usages = dict(self._stored)
        self.kept_running = {
            volume_id
            for volume_id, usage in self._usages.items()
            if usage.has_writers and usage.directory.boot_id == boot_id()
        }
        """The volumes that were in use through an agent restart."""

    def is_displaced(self, volume_id: str, path: str, *, has_writers: bool, is_plain: bool) -> bool:
        """Update a record. is_plain: no plugin recreates the directory at boot. Raises OSError if it is missing."""
        usage = self._usages.get(volume_id)
        current = self._look(path, usage)
        if not is_plain:
            current = replace(current, hardware=None)
        usage = replace(usage, path=path) if usage else Usage(path=path, directory=current)
        self._usages[volume_id] = next_usage(usage, current, has_writers=has_writers)
        self._save()
        return self._usages[volume_id].is_displaced

    def accept(self, volume_id: str) -> None:
        """Make whatever is at the path the volume. Raises OSError."""
        if usage := self._usages.get(volume_id):
            self._usages[volume_id] = accepting(usage, self._look(usage.path, usage))
            self._save()

    def forget(self, volume_id: str) -> None:
        """Delete a record."""
        self._usages.pop(volume_id, None)
        self._save()

    def note_all_stopped(self) -> list[str]:
        """Record that the node's tasks were stopped without its agent. Return the paths that lead to outdated copies."""
        for volume_id, usage in self._usages.items():
            with contextlib.suppress(OSError):
                current = replace(self._look(usage.path, usage), hardware=usage.directory.hardware)
                self._usages[volume_id] = next_usage(usage, current, has_writers=False)
        self._save()
        return [usage.path for usage in self._usages.values() if usage.is_displaced]

    def _look(self, path: str, usage: Usage | None) -> Directory:
        status = os.stat(path)
        current = Directory(
            boot_id=boot_id(), device=status.st_dev, inode=status.st_ino, hardware=None
        )
        if usage is not None and current == replace(usage.directory, hardware=None):
            return usage.directory
        return replace(current, hardware=self._hardware) if _has_stable_inodes(path) else current

    def _save(self) -> None:
        if self._file is None or self._usages == self._stored:
            return
        try:
            replace_file(self._file, msgspec.json.encode(self._usages), 0o600)
        except OSError as error:
            # The records in memory still apply, and the next look tries again.
            log.warning("failed to store volume directories", error=str(error))
        else:
            self._stored = dict(self._usages)


def _read(file: Path) -> dict[str, Usage]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[str, Usage])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        log.warning("ignoring damaged records", path=str(file), error=str(error))
        return {}


def _has_stable_inodes(path: str) -> bool:
    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    real = Path(path).resolve()
    enclosing = (types[parent] for parent in (real, *real.parents) if parent in types)
    return next(enclosing, "") in _STABLE_INODES
