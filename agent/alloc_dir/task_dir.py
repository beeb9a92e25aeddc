"""Create and remove allocation directories, with the right modes and owners and an in-memory `secrets`.

    <alloc_dir>/<alloc id>/alloc/{data,logs,tmp}      shared by the group's tasks
    <alloc_dir>/<alloc id>/<task>/{local,secrets,tmp} one task's own

Names and modes match Nomad's. `secrets` is a tmpfs if the agent can mount one, and a directory on disk otherwise.
Symlinks that a task could have created are never followed.
"""

import asyncio
import contextlib
import os
import pwd
import shutil
import stat
from pathlib import Path
from typing import Protocol

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.host_layout import is_noexec, noexec_fix
from nomadpy.agent.alloc_dir.mount_stage import release_stages
from nomadpy.agent.alloc_dir.safe_directories import open_below, remove_tree
from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.supervisor import time_index
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime import libc, logs
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError
from nomadpy.runtime.files.presence import exists, is_dir

log = logs.get(__name__)

SHARED = "alloc"
SHARED_PARTS = ("data", "logs", "tmp")
SECRETS_MB = 1


class DirectoryError(DefiniteError):
    """A directory could not be created, written or removed."""

    code = "directory"


class TaskDirectories(Protocol):
    """Storage for allocation files."""

    def root(self, alloc_id: str) -> str:
        """Absolute path of an allocation's directory."""
        ...

    def paths(self, alloc_id: str, task: str) -> TaskPaths:
        """Absolute paths of one task."""
        ...

    async def build(self, alloc_id: str, task: str, user: str) -> TaskPaths:
        """Create any missing task directories. Raises DirectoryError.

        user: the owner of `local` and `secrets`, or "" for the agent's user.
        """
        ...

    async def write(
        self, alloc_id: str, task: str, name: str, data: bytes, *, mode: int, user: str
    ) -> None:
        """Atomically write a file relative to the task directory, creating its parents.

        Raises DirectoryError, or InvalidRequestError if the name escapes the directory.
        """
        ...

    async def read(self, alloc_id: str, task: str, name: str) -> bytes | None:
        """Return the contents of a file created by `write`, or None if it does not exist."""
        ...

    async def adopt(self, alloc_id: str, previous_id: str, tasks: list[str]) -> bool:
        """Move shared data and the tasks' `local` of an earlier allocation here (sticky ephemeral disk).

        Returns whether the data is here now. Raises DirectoryError."""
        ...

    async def remove(self, alloc_id: str) -> None:
        """Remove an allocation's directory, if it exists. Raises DirectoryError."""
        ...

    async def known(self) -> list[str]:
        """Return the IDs of the allocations that have a directory."""
        ...

    async def disk_used_percent(self) -> float:
        """Return the usage of the underlying disk, from 0 to 100."""
        ...

    async def inodes_used_percent(self) -> float:
        """Return the usage of the underlying disk's inodes, from 0 to 100."""
        ...

    async def disk_used_bytes(self) -> int:
        """Return the usage of the underlying disk in bytes."""
        ...

    async def used_bytes(self, alloc_id: str) -> int:
        """Return an allocation's disk usage."""
        ...


class MemoryDirectories:
    """In-memory TaskDirectories for the simulator."""

    def __init__(self, base: str = "/allocations") -> None:
        self._base = base
        self._files: dict[str, dict[str, bytes]] = {}

    def root(self, alloc_id: str) -> str:
        """See TaskDirectories."""
        return f"{self._base}/{alloc_id}"

    def paths(self, alloc_id: str, task: str) -> TaskPaths:
        """See TaskDirectories."""
        return _paths(self.root(alloc_id), task)

    async def build(self, alloc_id: str, task: str, user: str) -> TaskPaths:  # noqa: ARG002
        """See TaskDirectories."""
        self._files.setdefault(alloc_id, {})
        return self.paths(alloc_id, task)

    async def write(
        self,
        alloc_id: str,
        task: str,
        name: str,
        data: bytes,
        *,
        mode: int,  # noqa: ARG002
        user: str,  # noqa: ARG002
    ) -> None:
        """See TaskDirectories."""
        self._files.setdefault(alloc_id, {})[f"{task}/{_inside(name)}"] = data

    async def read(self, alloc_id: str, task: str, name: str) -> bytes | None:
        """See TaskDirectories."""
        return self._files.get(alloc_id, {}).get(f"{task}/{_inside(name)}")

    async def adopt(self, alloc_id: str, previous_id: str, tasks: list[str]) -> bool:  # noqa: ARG002
        """See TaskDirectories."""
        moved = self._files.get(previous_id, {})
        local = {k: v for k, v in moved.items() if k.split("/")[1] == "local"}
        self._files.setdefault(alloc_id, {}).update(local)
        return previous_id in self._files

    async def remove(self, alloc_id: str) -> None:
        """See TaskDirectories."""
        self._files.pop(alloc_id, None)

    async def known(self) -> list[str]:
        """See TaskDirectories."""
        return sorted(self._files)

    async def disk_used_percent(self) -> float:
        """See TaskDirectories."""
        return 0.0

    async def inodes_used_percent(self) -> float:
        """See TaskDirectories."""
        return 0.0

    async def disk_used_bytes(self) -> int:
        """See TaskDirectories."""
        return 0

    async def used_bytes(self, alloc_id: str) -> int:  # noqa: ARG002
        """See TaskDirectories."""
        return 0


class HostDirectories:
    """TaskDirectories on the host's disk. Blocking work runs in threads. Removing a directory also removes its empty cgroups."""

    def __init__(self, base: Path, *, mount_secrets: bool = True) -> None:
        """base: the agent's alloc_dir, created immediately. mount_secrets: try to mount a tmpfs (requires root)."""
        base.mkdir(parents=True, exist_ok=True)
        base.chmod(0o711)
        self._base = base.resolve()
        if is_noexec(str(base)):
            log.warning(
                "alloc_dir is mounted noexec, so tasks cannot run artifacts or templates as programs",
                fix=noexec_fix(str(base)),
            )
        self._mount_secrets = mount_secrets and os.geteuid() == 0
        self._hierarchies = cgroups.detect()

    def root(self, alloc_id: str) -> str:
        """See TaskDirectories."""
        return os.path.join(self._base, _check_component(alloc_id))

    def paths(self, alloc_id: str, task: str) -> TaskPaths:
        """See TaskDirectories."""
        return _paths(self.root(alloc_id), _check_component(task))

    async def build(self, alloc_id: str, task: str, user: str) -> TaskPaths:
        """See TaskDirectories."""
        paths = self.paths(alloc_id, task)
        await self._run_in_thread(
            self._build, paths, user, description=f"building directories of {task}"
        )
        return paths

    async def write(
        self, alloc_id: str, task: str, name: str, data: bytes, *, mode: int, user: str
    ) -> None:
        """See TaskDirectories."""
        top = Path(self.paths(alloc_id, task).task)
        relative = _inside(name)
        owner = owner_of(user)
        await self._run_in_thread(
            _write_below, top, relative, data, mode, owner, description=f"writing {name}"
        )

    async def read(self, alloc_id: str, task: str, name: str) -> bytes | None:
        """See TaskDirectories."""
        top = Path(self.paths(alloc_id, task).task)
        return await asyncio.to_thread(_read_below, top, _inside(name))

    async def adopt(self, alloc_id: str, previous_id: str, tasks: list[str]) -> bool:
        """See TaskDirectories."""
        old, new = Path(self.root(previous_id)), Path(self.root(alloc_id))
        await self._run_in_thread(_adopt, old, new, tasks, description="reusing the ephemeral disk")
        return await asyncio.to_thread(_has_disk, new, tasks)

    async def remove(self, alloc_id: str) -> None:
        """See TaskDirectories."""
        # Do this before removing the directory: while it exists, the next agent process will retry.
        leftovers = await asyncio.to_thread(
            cgroups.remove_empty,
            self._hierarchies,
            cgroups.DEFAULT_PARENT,
            _check_component(alloc_id),
        )
        if leftovers:
            log.info("empty cgroups removed", alloc_id=alloc_id, groups=leftovers)
        await self._run_in_thread(
            self._remove, Path(self.root(alloc_id)), description="removing the directory"
        )

    async def known(self) -> list[str]:
        """See TaskDirectories."""
        names = await asyncio.to_thread(os.listdir, self._base)
        return sorted(name for name in names if len(name) == 36)

    async def disk_used_percent(self) -> float:
        """See TaskDirectories."""
        usage = await asyncio.to_thread(shutil.disk_usage, self._base)
        return 100.0 * usage.used / max(usage.total, 1)

    async def inodes_used_percent(self) -> float:
        """See TaskDirectories. A file system without a fixed number, such as Btrfs, reports none."""
        usage = await asyncio.to_thread(os.statvfs, self._base)
        return 100.0 * (usage.f_files - usage.f_ffree) / max(usage.f_files, 1)

    async def disk_used_bytes(self) -> int:
        """See TaskDirectories."""
        return (await asyncio.to_thread(shutil.disk_usage, self._base)).used

    async def used_bytes(self, alloc_id: str) -> int:
        """See TaskDirectories."""
        return await asyncio.to_thread(_used_below, self.root(alloc_id))

    def _build(self, paths: TaskPaths, user: str) -> None:
        owner = owner_of(user)
        # The allocation directory hides its tasks from other users. The modes inside it are permissive, as in Nomad.
        _create_directory(Path(paths.alloc).parent, 0o711)
        _create_directory(Path(paths.alloc), 0o777)
        for part in SHARED_PARTS:
            _create_directory(Path(paths.alloc) / part, 0o777)
        _create_directory(Path(paths.task), 0o777)
        _create_directory(Path(paths.local), 0o777, owner)
        _create_directory(Path(paths.task) / "tmp", 0o1777)
        secrets = Path(paths.secrets)
        _create_directory(secrets, 0o700, owner)
        if self._mount_secrets and not secrets.is_mount():
            try:
                _mount_tmpfs(secrets, owner)
            except OSError as cause:
                log.warning(
                    "tmpfs is unavailable; storing secrets on disk", path=secrets, error=str(cause)
                )
                self._mount_secrets = False

    @staticmethod
    def _remove(root: Path) -> None:
        if not root.is_dir() or root.is_symlink():
            return
        release_stages(root)
        for task in root.iterdir():
            secrets = task / "secrets"
            if not task.is_symlink() and not secrets.is_symlink() and secrets.is_mount():
                mounts.unmount(str(secrets))
        remove_tree(root)

    @staticmethod
    async def _run_in_thread(work: object, *arguments: object, description: str) -> None:
        try:
            await asyncio.to_thread(work, *arguments)  # type: ignore[arg-type]
        except (OSError, KeyError) as cause:
            raise DirectoryError(f"{description}: {cause}") from cause


def let_through(folder: Path, below: Path) -> None:
    """Let tasks of other users traverse `folder` to reach `below`, without listing or reading anything else in it."""
    mode = stat.S_IMODE(folder.stat().st_mode)
    if below.resolve().is_relative_to(folder.resolve()) and mode & 0o011 != 0o011:
        folder.chmod(mode | 0o011)


def _paths(root: str, task: str) -> TaskPaths:
    return TaskPaths(
        alloc=f"{root}/{SHARED}",
        task=f"{root}/{task}",
        local=f"{root}/{task}/local",
        secrets=f"{root}/{task}/secrets",
        logs=f"{root}/{SHARED}/logs",
    )


def _check_component(name: str) -> str:
    if not name or name in (".", "..") or "/" in name or "\0" in name:
        raise InvalidRequestError(f"{name!r} is not a file name")
    return name


def _inside(name: str) -> str:
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if not parts or ".." in parts or "\0" in name:
        raise InvalidRequestError(f"{name!r} is outside the task directory")
    return "/".join(parts)


def owner_of(user: str) -> tuple[int, int] | None:
    """Resolve a user name or `uid[:gid]` to a UID and GID; None keeps the agent's. Raises KeyError for an unknown user."""
    if not user or os.geteuid() != 0:
        return None
    name, _, group = user.partition(":")
    if name.isdigit():
        return int(name), int(group) if group.isdigit() else int(name)
    try:
        entry = pwd.getpwnam(name)
    except KeyError:
        # A container image may have users that the host does not know; the driver decides whether that is an error.
        return None
    return entry.pw_uid, int(group) if group.isdigit() else entry.pw_gid


def _create_directory(path: Path, mode: int, owner: tuple[int, int] | None = None) -> None:
    with contextlib.suppress(FileExistsError):
        path.mkdir(mode=mode)
    with open_fd(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW) as descriptor:
        os.fchmod(descriptor, mode)
        if owner is not None:
            os.fchown(descriptor, *owner)


def _write_below(
    top: Path, relative: str, data: bytes, mode: int, owner: tuple[int, int] | None
) -> None:
    """Write a temporary file and rename it, walking by file descriptor so that no symlink is followed."""
    *parents, name = relative.split("/")
    dir_fd = open_below(top, parents, owner)
    try:
        temp_name = f".{name}.new"
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temp_name, dir_fd=dir_fd)
        with open_fd(temp_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode, dir_fd=dir_fd) as file:
            os.fchmod(file, mode)
            if owner is not None:
                os.fchown(file, *owner)
            view = memoryview(data)
            while view:
                view = view[os.write(file, view) :]
            os.fsync(file)
        os.replace(temp_name, name, src_dir_fd=dir_fd, dst_dir_fd=dir_fd)
    finally:
        os.close(dir_fd)


def _read_below(top: Path, relative: str) -> bytes | None:
    *parents, name = relative.split("/")
    try:
        dir_fd = os.open(top, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except FileNotFoundError:
        return None
    try:
        for part in parents:
            below = os.open(part, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=dir_fd)
            os.close(dir_fd)
            dir_fd = below
        file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=dir_fd)
    except OSError:
        # Missing, or replaced by a link or something else that we did not write.
        return None
    finally:
        os.close(dir_fd)
    with os.fdopen(file, "rb") as handle:
        if not stat.S_ISREG(os.fstat(handle.fileno()).st_mode):
            return None
        return handle.read(1 << 20)


def _has_disk(root: Path, tasks: list[str]) -> bool:
    return is_dir(root / SHARED / "data") or any(is_dir(root / task / "local") for task in tasks)


def _adopt(old: Path, new: Path, tasks: list[str]) -> None:
    moves = [(old / SHARED / "data", new / SHARED / "data")]
    moves += [(old / task / "local", new / task / "local") for task in tasks]
    for source, target in moves:
        if not is_dir(source) or source.is_symlink():
            continue
        _create_directory(new, 0o711)
        _create_directory(target.parent, 0o777)
        if target.is_dir() and not any(target.iterdir()):
            target.rmdir()
        if not exists(target):
            os.rename(source, target)


def _used_below(root: str) -> int:
    """Return disk usage in bytes, counting hard links once. Skips symlink targets and other mounts.

    The time indexes of logs are skipped too, because jobs size their disks for the log files alone.
    """
    indexes = os.path.join(root, STATE_DIR, time_index.DIRECTORY)
    try:
        device = os.lstat(root).st_dev
    except FileNotFoundError:
        return 0
    total, linked, pending = 0, set(), [root]
    while pending:
        try:
            with os.scandir(pending.pop()) as entries:
                for entry in entries:
                    facts = entry.stat(follow_symlinks=False)
                    if facts.st_dev != device or facts.st_ino in linked or entry.path == indexes:
                        continue
                    if stat.S_ISDIR(facts.st_mode):
                        pending.append(entry.path)
                    elif facts.st_nlink > 1:
                        linked.add(facts.st_ino)
                    total += facts.st_blocks * 512
        except OSError:
            # It was removed during the scan, or is not readable.
            continue
    return total


def _mount_tmpfs(path: Path, owner: tuple[int, int] | None) -> None:
    uid, gid = owner or (os.geteuid(), os.getegid())
    options = f"size={SECRETS_MB}m,mode=0700,uid={uid},gid={gid}"
    libc.mount(
        "tmpfs", str(path), "tmpfs", libc.MS_NOSUID | libc.MS_NODEV | libc.MS_NOEXEC, options
    )
