"""Build the mounts that show an `exec` task the host's programs, and none of its secrets.

Each host directory becomes a read-only overlay in which only world-readable files can be read, even by root (see
`mount_public_overlay`). The overlay's top layer is small and belongs to one start:

| In the layer | Effect |
|---|---|
| a whiteout | hides a private path |
| a symlink into `/.task` | shows a file that the task has at the same place, such as a template in `etc/` |
| an empty file or directory | lets a volume be mounted where the host has nothing |

Directories in `/run` hold sockets and files that are replaced often, and an overlay serves neither. They, and whatever
overlayfs rejects, are bound instead, with everything that is not world-readable at the start covered.
Everything here blocks.
"""

import contextlib
import os
import posixpath
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.mount_stage import MountStage, opened_exactly
from nomadpy.agent.alloc_dir.private_paths import ResolvedPaths, is_within
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.isolation.container_spec import Bind, chroot_binds
from nomadpy.runtime import logs

log = logs.get(__name__)

OWN_FILES = "/.task"
"""Where a task sees its directory without the host's directories on top."""
_LIVE = "/run"


class ExecRoot:
    """The host's part of the root file system for one start. warnings: for the task's events."""

    def __init__(
        self, chroot: Mapping[str, str], task_dir: str, stage: MountStage, private: ResolvedPaths
    ) -> None:
        """Raises DriverError for a private path in `chroot`, and OSError."""
        self._task_dir = os.path.realpath(task_dir)
        self._stage = stage
        self._private = private
        self._has_own_files = False
        self.warnings: list[str] = []
        self._sources = sorted(self._find_sources(chroot), key=lambda bind: bind.target.count("/"))

    def extended(self, path: str, line: str) -> list[Bind]:
        """Return a mount that appends a line to a host file; none if the task has its own file. Raises OSError."""
        if self._has_own(path):
            return []
        text = b""
        for bind in self._sources:
            file = bind.source + path.removeprefix(bind.target)
            if is_within(path, bind.target) and _is_public(file) and os.path.isfile(file):
                text = Path(file).read_bytes()
        copy = Path(self._stage.new_path())
        copy.write_bytes(b"".join(old + b"\n" for old in text.splitlines()) + line.encode())
        copy.chmod(0o644)
        return [Bind(source=str(copy), target=path, read_only=True)]

    def binds(self, on_top: Sequence[Bind]) -> list[Bind]:
        """Return all mounts in order: the host's, then `on_top`. Raises OSError."""
        binds = [self._view(source, [*self._sources, *on_top]) for source in self._sources]
        if self._has_own_files:
            pinned_task_dir = self._stage.pin(self._task_dir, recursive=False)
            binds.insert(0, Bind(source=pinned_task_dir, target=OWN_FILES))
        return [*binds, *on_top]

    def _find_sources(self, chroot: Mapping[str, str]) -> Iterator[Bind]:
        """Yield the paths of `chroot`, and the file systems mounted below them, which an overlay leaves out."""
        points = mounts.mount_points()
        for bind in chroot_binds(chroot):
            real, target = os.path.realpath(bind.source), posixpath.join("/", bind.target)
            target = posixpath.normpath(target)
            if bind.source not in chroot and self._private.is_private(real):
                # An entry of a directory whose target is `/`.
                continue
            if self._private.is_secret(real):
                raise DriverError(
                    f"chroot_env includes {bind.source}, which contains the agent's files or the "
                    "host's secrets: ask the operator to remove it"
                )
            if not (os.path.isdir(real) or _is_public(real)):
                continue
            yield Bind(source=real, target=target, read_only=True)
            hidden = [os.path.join(real, name) for name in self._private.below(real)]
            for point in points:
                if point == real or not is_within(point, real) or is_within(real, _LIVE):
                    continue
                below = Path(point).relative_to(real)
                inner = posixpath.join(target, below)
                if (
                    not any(is_within(point, path) for path in hidden)
                    and all(_is_public(Path(real, part)) for part in (below, *below.parents))
                    and not self._has_own(inner)
                ):
                    yield Bind(source=point, target=inner, read_only=True)

    def _has_own(self, path: str) -> bool:
        """Whether the task has a file there. An empty one may be a mount point of an earlier start."""
        with contextlib.suppress(OSError), opened_exactly(self._task_dir + path) as file:
            status = os.fstat(file)
            return stat.S_ISREG(status.st_mode) and status.st_size > 0
        return False

    def _view(self, bind: Bind, others: Sequence[Bind]) -> Bind:
        if not os.path.isdir(bind.source):
            return bind
        hidden = self._private.below(bind.source)
        layer = _Layer(self._stage.new_path(), bind.source)
        for relative in hidden:
            layer.hide(relative)
        has_own_files = self._link_own_files(layer, bind.target, "")
        for other in others:
            if other.target != bind.target and is_within(other.target, bind.target):
                relative = posixpath.relpath(other.target, bind.target)
                layer.add_mount_point(relative, is_directory=os.path.isdir(other.source))
        view = "" if is_within(bind.source, _LIVE) else self._overlay(layer)
        if view:
            self._has_own_files |= has_own_files
        else:
            view = self._stage.pin(bind.source, hide=[*hidden, *_not_public(bind.source)])
            if has_own_files:
                self.warnings.append(
                    f"The task's files in {bind.target} are hidden by the host directory mounted "
                    "there: move them to local/"
                )
        return Bind(source=view, target=bind.target, read_only=True)

    def _overlay(self, layer: _Layer) -> str:
        """Mount the overlay and return where; "" if the kernel rejects it."""
        view = self._stage.new_path()
        os.mkdir(view)
        try:
            mounts.mount_public_overlay(layer.path, layer.host, view)
        except OSError as cause:
            log.warning("overlay failed; scanning instead", path=layer.host, error=str(cause))
            return ""
        return view

    def _link_own_files(self, layer: _Layer, target: str, relative: str) -> bool:
        """Merge the task's files below `target` into the layer; return whether there are any."""
        container_path = posixpath.join(target, relative)
        try:
            with (
                opened_exactly(self._task_dir + container_path) as directory,
                os.scandir(mounts.path_of(directory)) as listed,
            ):
                entries = [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in listed]
        except OSError:
            # Missing, or replaced by a symlink or file.
            return False
        linked = False
        for name, is_directory in entries:
            below = posixpath.join(relative, name)
            if is_directory and layer.shows_host_directory(below):
                linked |= self._link_own_files(layer, target, below)
            else:
                # A symlink follows a template that is rendered again; a bind mount would keep the old file.
                layer.link(below, OWN_FILES + posixpath.join(container_path, name))
                linked = True
        return linked


class _Layer:
    """The top layer of the overlay for one host directory. Paths are relative to both."""

    def __init__(self, path: str, host: str) -> None:
        self.path = path
        self.host = host
        self._covered: list[str] = []
        self._mirror("")

    def shows_host_directory(self, relative: str) -> bool:
        """Whether the task can enter the host's directory there, given that it can enter its parent."""
        path = os.path.join(self.host, relative)
        covered = any(is_within(relative, path) for path in self._covered)
        return not covered and _is_public(path) and os.path.isdir(path)

    def hide(self, relative: str) -> None:
        """Hide a path, even if it or its parents are created later."""
        blocked = (parent for parent in _parents(relative) if not self.shows_host_directory(parent))
        relative = next(blocked, relative)
        if path := self._clear(relative):
            os.mknod(path, stat.S_IFCHR, os.makedev(0, 0))

    def link(self, relative: str, destination: str) -> None:
        """Put a symlink in place of whatever the host has."""
        if path := self._clear(relative):
            os.symlink(destination, path)

    def add_mount_point(self, relative: str, *, is_directory: bool) -> None:
        """Make sure that the runtime can mount a file or directory there."""
        on_host = Path(self.host, relative)
        linked = on_host if is_directory else on_host.parent
        if os.path.exists(on_host) and os.path.realpath(linked) != str(linked):
            # The runtime follows the host's symlink.
            return
        if is_directory:
            self._make_directories([*_parents(relative), relative])
        elif not os.path.isdir(f"{self.path}/{relative}") and (path := self._clear(relative)):
            Path(path).touch()

    def _clear(self, relative: str) -> str:
        """Return a free path in the layer; "" if it is below one of the task's own symlinks."""
        if not self._make_directories(_parents(relative)):
            return ""
        path = os.path.join(self.path, relative)
        if os.path.lexists(path) and stat.S_ISDIR(os.lstat(path).st_mode):
            os.rename(path, f"{self.path}.{len(self._covered)}.replaced")
        Path(path).unlink(missing_ok=True)
        self._covered.append(relative)
        return path

    def _make_directories(self, chain: Sequence[str]) -> bool:
        for relative in chain:
            path = os.path.join(self.path, relative)
            if os.path.islink(path):
                return False
            if os.path.isdir(path):
                continue
            if self.shows_host_directory(relative):
                self._mirror(relative)
                continue
            Path(path).unlink(missing_ok=True)
            os.mkdir(path)
            os.chmod(path, 0o755)  # noqa: S103 - empty and read-only
            os.setxattr(path, "trusted.overlay.opaque", b"y")
            self._covered.append(relative)
        return True

    def _mirror(self, relative: str) -> None:
        """A merged directory has the mode and owner of its top layer."""
        path, status = os.path.join(self.path, relative), os.stat(os.path.join(self.host, relative))
        os.mkdir(path)
        os.chown(path, status.st_uid, status.st_gid)
        os.chmod(path, stat.S_IMODE(status.st_mode))


def _parents(relative: str) -> list[str]:
    """Return `a` and `a/b` for `a/b/c`."""
    parts = relative.split("/")
    return ["/".join(parts[:end]) for end in range(1, len(parts))]


def _is_public(path: str | Path) -> bool:
    """Whether everyone may enter this directory or read this file. False for a symlink."""
    try:
        mode = os.lstat(path).st_mode
    except OSError:
        return False
    needed = stat.S_IXOTH if stat.S_ISDIR(mode) else stat.S_IROTH
    return not stat.S_ISLNK(mode) and bool(mode & needed)


def _not_public(top: str) -> Iterator[str]:
    """Yield the topmost paths below `top` that are not world-readable, relative to it."""
    if not _is_public(top):
        yield from (name for name in os.listdir(top) if not Path(top, name).is_symlink())
        return
    for parent, directories, files in os.walk(top):
        for name in (*directories, *files):
            path = os.path.join(parent, name)
            if not (_is_public(path) or os.path.islink(path)):
                yield os.path.relpath(path, top)
        directories[:] = [name for name in directories if _is_public(os.path.join(parent, name))]
