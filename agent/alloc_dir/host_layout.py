"""Account for the umask and mount options that an operator chose for the client's directories."""

import os
import shlex
from pathlib import Path

_ST_NOEXEC = 8


def create_traversable(directory: Path) -> None:
    """Create a directory and its missing parents with mode 0711, regardless of the umask. Raises OSError."""
    for path in (*reversed(directory.parents), directory):
        if not path.is_dir():
            path.mkdir(mode=0o711, exist_ok=True)
            path.chmod(0o711)


def is_noexec(directory: str) -> bool:
    """Return whether a directory is on a `noexec` mount, or would be once created."""
    path = Path(directory).absolute()
    existing = next(parent for parent in (path, *path.parents) if os.path.exists(parent))
    return bool(os.statvfs(existing).f_flag & _ST_NOEXEC)


def noexec_fix(directory: str) -> str:
    """Return the advice for an allocation directory on a `noexec` mount."""
    path = Path(directory).resolve()
    existing = next(parent for parent in (path, *path.parents) if os.path.exists(parent))
    return (
        f'Run `mount -o remount,bind,exec "$(findmnt -fno TARGET -T {shlex.quote(str(existing))})"` and'
        " remove noexec from /etc/fstab, or set client.alloc_dir to another file system."
    )
