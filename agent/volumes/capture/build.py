"""Create a directory tree from a list of entries. Functions block, and raise OSError or CopyError."""

import contextlib
import os
import stat
from collections.abc import Callable, Sequence
from pathlib import Path

from nomadpy.agent.volumes.capture.tree import Entry, Resolver, xattr_names


def build_tree(root: Path, entries: Sequence[Entry], place: Callable[[Entry, bytes], None]) -> None:
    """Fill an empty directory that nothing else uses. The entries need not be trustworthy.

    place: creates a regular file with an entry's contents, and fails if the path exists.
    """
    first_paths: dict[object, bytes] = {}
    with contextlib.closing(Resolver(root)) as paths, contextlib.closing(Resolver(root)) as earlier:
        for entry in entries:
            path = paths.resolve(entry.path)
            if stat.S_ISDIR(entry.mode):
                if entry.path:
                    os.mkdir(path, 0o700)
                continue
            if entry.links > 1:
                identity = entry.version or (entry.inode, entry.ctime_ns)
                if (first := first_paths.setdefault(identity, entry.path)) != entry.path:
                    os.link(earlier.resolve(first), path, follow_symlinks=False)
                    continue
            if stat.S_ISREG(entry.mode):
                place(entry, path)
            elif stat.S_ISLNK(entry.mode):
                os.symlink(entry.target, path)
            else:
                os.mknod(path, stat.S_IFMT(entry.mode), entry.device)
            _set_metadata(path, entry)
        # A directory comes after its contents, which would change its time and inherit its default ACL.
        for entry in reversed(entries):
            if stat.S_ISDIR(entry.mode):
                _set_metadata(paths.resolve(entry.path), entry)


def _set_metadata(path: bytes, entry: Entry) -> None:
    # Changing the owner clears setuid bits and capabilities, so it comes first.
    if os.geteuid() == 0:
        os.lchown(path, entry.uid, entry.gid)
    for stale in xattr_names(path):
        os.removexattr(path, stale, follow_symlinks=False)
    for name, value in entry.xattrs:
        os.setxattr(path, name, value, follow_symlinks=False)
    if not stat.S_ISLNK(entry.mode):
        os.chmod(path, stat.S_IMODE(entry.mode))
    mtime_ns = entry.mtime_s * 1_000_000_000 + entry.mtime_fraction_ns
    os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
