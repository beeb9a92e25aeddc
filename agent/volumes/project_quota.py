"""Limit a volume directory's size with an XFS or ext4 project quota. Functions block, and need root and Linux 5.14.

The file system holds all of the state. A volume's project ID is one of a few that are derived from the directory's name, so
projects that an operator assigned are recognized and left alone.
"""

import errno
import fcntl
import os
import struct
import zlib

from nomadpy.runtime import libc
from nomadpy.runtime.descriptors import open_fd

# From linux/fs.h, linux/quota.h and linux/dqblk_xfs.h.
_FS_IOC_FSGETXATTR, _FS_IOC_FSSETXATTR = 0x801C581F, 0x401C5820
_FS_XFLAG_PROJINHERIT = 0x200
_Q_GETQUOTA, _Q_SETQUOTA, _Q_XGETQSTAT = 0x800007, 0x800008, 0x5805
_PRJQUOTA = 2
_QIF_BLIMITS = 1
_FS_QUOTA_PDQ_ENFD = 0x20
_FSXATTR = struct.Struct("=5I8x")
_DQBLK = struct.Struct("=8QI4x")
_QUOTA_STAT = struct.Struct("=2xH124x")
_BLOCK_BYTES = 1024

_FIRST_ID = 1 << 30
_CANDIDATES = 16


def set_limit(path: str, limit_bytes: int, *, is_new: bool = False) -> bool:
    """Set a directory's limit, or remove it for 0, and return whether the kernel now enforces one. Raises OSError.

    Only a new directory is assigned a project, because existing files would not be part of it.
    """
    with open_fd(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW) as directory:
        if not _enforces_projects(directory):
            return False
        candidates = _candidate_ids(os.path.basename(path))
        raw = fcntl.ioctl(directory, _FS_IOC_FSGETXATTR, bytes(_FSXATTR.size))
        flags, extent_size, extents, project, cow_size = _FSXATTR.unpack(raw)
        if is_new and limit_bytes and not project and not os.listdir(directory):
            project = next((id_ for id_ in candidates if _is_unused(directory, id_)), 0)
            flags |= _FS_XFLAG_PROJINHERIT
            raw = _FSXATTR.pack(flags, extent_size, extents, project, cow_size)
            fcntl.ioctl(directory, _FS_IOC_FSSETXATTR, raw)
        if project not in candidates:
            return False
        blocks = -(-limit_bytes // _BLOCK_BYTES)
        _quotactl(directory, _Q_SETQUOTA, project, _DQBLK.pack(blocks, *[0] * 7, _QIF_BLIMITS))
        return bool(limit_bytes and flags & _FS_XFLAG_PROJINHERIT)


def project_of(path: os.PathLike[str]) -> int | None:
    """Return the project that a directory's files must belong to, if any. Raises OSError."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        raw = fcntl.ioctl(directory, _FS_IOC_FSGETXATTR, bytes(_FSXATTR.size))
    except OSError:
        return None
    finally:
        os.close(directory)
    flags, _, _, project, _ = _FSXATTR.unpack(raw)
    return project if flags & _FS_XFLAG_PROJINHERIT else None


def assign(path: str | bytes, project: int) -> None:
    """Move a regular file and its usage to a project. Raises OSError."""
    with open_fd(path, os.O_RDONLY | os.O_NOFOLLOW) as fd:
        raw = fcntl.ioctl(fd, _FS_IOC_FSGETXATTR, bytes(_FSXATTR.size))
        *before, _, cow_size = _FSXATTR.unpack(raw)
        fcntl.ioctl(fd, _FS_IOC_FSSETXATTR, _FSXATTR.pack(*before, project, cow_size))


def _candidate_ids(name: str) -> list[int]:
    return [_FIRST_ID + zlib.crc32(f"{n}/{name}".encode()) % _FIRST_ID for n in range(_CANDIDATES)]


def _enforces_projects(directory: int) -> bool:
    try:
        state = _quotactl(directory, _Q_XGETQSTAT, 0, bytes(_QUOTA_STAT.size))
    except OSError:
        # Kernels and file systems report missing support with many different codes.
        return False
    return bool(_QUOTA_STAT.unpack(state)[0] & _FS_QUOTA_PDQ_ENFD)


def _is_unused(directory: int, project: int) -> bool:
    try:
        raw = _quotactl(directory, _Q_GETQUOTA, project, bytes(_DQBLK.size))
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ESRCH):
            return True
        raise
    limits_and_usage = _DQBLK.unpack(raw)[:6]
    return not any(limits_and_usage)


def _quotactl(directory: int, command: int, project: int, data: bytes) -> bytes:
    return libc.quotactl_fd(directory, command << 8 | _PRJQUOTA, project, data)
