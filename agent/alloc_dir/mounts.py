"""Mount and unmount file systems on the host. All functions block and raise OSError."""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import re
from concurrent.futures import ThreadPoolExecutor

READ_ONLY = 0x1
NO_PROGRAMS = 0x2 | 0x4 | 0x8
"""nosuid, nodev and noexec."""
BIND = 0x1000
RECURSIVE = 0x4000
PRIVATE = 0x40000
SLAVE = 0x80000

_DETACH_NO_FOLLOW = 0x2 | 0x8
# No distribution assigns this ID, and it is mapped in the usual user namespaces.
_STRANGER = 65533
# The C library's setgroups changes every thread of the process; the system call changes only the caller.
_SETGROUPS = {"x86_64": 116, "aarch64": 159, "riscv64": 159, "ppc64le": 81, "s390x": 206}
_libc = ctypes.CDLL(None, use_errno=True)


def mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    """Call mount(2)."""
    paths = os.fsencode(source), os.fsencode(target)
    _check(_libc.mount(*paths, kind.encode(), ctypes.c_ulong(flags), options.encode()), target)


def unmount(path: str) -> None:
    """Detach a mount and the mounts below it. A path that is not a mount point is not an error."""
    try:
        _check(_libc.umount2(os.fsencode(path), _DETACH_NO_FOLLOW), path)
    except OSError as cause:
        if cause.errno not in (errno.EINVAL, errno.ENOENT):
            raise


def unmount_binds(path: str) -> None:
    """Detach a mount point that has recursive binds in it, without unmounting anything below their sources."""
    mount("none", path, flags=RECURSIVE | PRIVATE)
    unmount(path)


def mount_points() -> list[str]:
    """Return the mount points of this process, sorted."""
    with open("/proc/self/mounts", "rb") as table:
        escaped = {line.split(b" ")[1] for line in table}
    return sorted(
        os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), path))
        for path in escaped
    )


def mount_public_overlay(layer: str, source: str, target: str) -> None:
    """Mount `layer` over `source`, read-only, so that nobody can read more than what is world-readable.

    overlayfs checks each access twice: the caller's credentials against the merged file, and the mounter's against the
    underlying one. So it is mounted by a thread that owns nothing and cannot override permissions. This also holds
    for files that are created later, and costs nothing per file.
    """
    descriptors: list[int] = []
    try:
        descriptors.extend(os.open(path, os.O_PATH) for path in (layer, source, target))
        os.chmod(target, 0o700)
        # A thread of its own, because its credentials are never restored.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(_mount_as_stranger, *map(path_of, descriptors)).result()
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def path_of(descriptor: int) -> str:
    """Return a path that leads to an open file, whatever happens to its name."""
    return f"/proc/self/fd/{descriptor}"


def _mount_as_stranger(layer: str, source: str, target: str) -> None:
    if platform.machine() not in _SETGROUPS:
        raise OSError(errno.ENOSYS, f"setgroups is not supported on {platform.machine()}")
    _check(_libc.syscall(_SETGROUPS[platform.machine()], 0, None), "setgroups")
    _libc.setfsgid(_STRANGER)
    _libc.setfsuid(_STRANGER)
    # These two report no errors, so check the effect: only root can read the target.
    try:
        os.listdir(target)
    except PermissionError:
        mount("overlay", target, "overlay", READ_ONLY, f"lowerdir={layer}:{source}")
    else:
        raise OSError(errno.EPERM, "the agent cannot drop its file system privileges")


def _check(result: int, name: str) -> None:
    if result != 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), name)
