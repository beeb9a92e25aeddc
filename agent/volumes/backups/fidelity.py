"""Find what restic may not restore exactly. confine.py imports this before each backup, so keep its imports minimal."""

import contextlib
import os
import stat
from collections import Counter
from collections.abc import Iterator

INEXACT_TAG = "inexact"


def inexact_parts(root: str) -> str:
    """Count a directory's affected files by kind, or return "". Whoever can list backups sees this, so it names no file."""
    counts, paths = Counter[str](), [root]
    while paths:
        # restic itself reports what it cannot read.
        with contextlib.suppress(OSError):
            status = os.lstat(path := paths.pop())
            if stat.S_ISDIR(status.st_mode):
                paths += (f"{path}/{name}" for name in os.listdir(path))
            counts.update(_kinds(path, status))
    return "; ".join(f"{kind} ({count})" for kind, count in sorted(counts.items()))


def _kinds(path: str, status: os.stat_result) -> Iterator[str]:
    is_symlink = stat.S_ISLNK(status.st_mode)
    if status.st_nlink > 1 and stat.S_IFMT(status.st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
        yield "hard links to symlinks or special files"
    if abs(status.st_mtime_ns) >= 1 << 63:
        yield "times outside the years 1678 to 2261"
    if is_symlink and not _is_utf8(os.readlink(path)):
        yield "symlink targets that are not UTF-8"
    names = set(os.listxattr(path, follow_symlinks=False)) - {"security.selinux"}
    if is_symlink and names:
        yield "extended attributes of symlinks"
    if not all(map(_is_utf8, names)):
        yield "extended attribute names that are not UTF-8"


def _is_utf8(name: str) -> bool:
    raw = os.fsencode(name)
    return raw.decode(errors="ignore").encode() == raw
