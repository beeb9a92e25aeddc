"""The C library calls that `os` lacks on some supported Python. They raise OSError unless noted.

The task supervisor imports this module without site-packages, so keep its imports minimal.
"""

import ctypes
import errno
import os

CLONE_NEWNS = 0x20000
CLONE_NEWUTS = 0x4000000
CLONE_NEWNET = 0x40000000

MS_RDONLY = 0x1
MS_NOSUID = 0x2
MS_NODEV = 0x4
MS_NOEXEC = 0x8
MS_BIND = 0x1000
MS_REC = 0x4000
MS_PRIVATE = 0x40000
MS_SLAVE = 0x80000

MNT_DETACH = 0x2
UMOUNT_NOFOLLOW = 0x8

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36

_MFD_CLOEXEC = 1
_FALLOC_FL_KEEP_SIZE = 1
_FALLOC_FL_PUNCH_HOLE = 2
_PROT_READ = _MAP_SHARED = 1
_MADV_POPULATE_READ = 22
_SYNC_FILE_RANGE_WRITE_AND_WAIT = 7
_SYS_PIDFD_OPEN = 434
_SYS_PIDFD_GETFD = 438
_SYS_QUOTACTL_FD = 443
_LANDLOCK_CREATE_RULESET_VERSION = 1
_SYS_LANDLOCK_CREATE_RULESET = 444
_SYS_SETGROUPS = {"x86_64": 116, "aarch64": 159, "riscv64": 159, "ppc64le": 81, "s390x": 206}

_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_ssize_t

memcmp = _libc.memcmp
"""Takes two addresses and a length, and lets other threads run."""
memcmp.argtypes = ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t


def _call(name: str, *arguments: object, subject: str = "") -> int:
    """`subject` becomes the error's filename. It defaults to the function's name."""
    function = getattr(_libc, name, None)
    result: int = function(*arguments) if function else -1
    if result < 0:
        code = ctypes.get_errno() if function else errno.ENOSYS
        raise OSError(code, os.strerror(code), subject or name)
    return result


def mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    """Call mount(2)."""
    paths = os.fsencode(source), os.fsencode(target)
    _call("mount", *paths, kind.encode(), ctypes.c_ulong(flags), options.encode(), subject=target)


def syncfs(descriptor: int) -> None:
    """Call syncfs(2)."""
    _call("syncfs", descriptor)


def write_back(descriptor: int) -> None:
    """Write a file's dirty pages with sync_file_range(2). Unlike fsync, this costs nothing if there are none."""
    whole_file = ctypes.c_int64(0), ctypes.c_int64(0)
    _call("sync_file_range", descriptor, *whole_file, _SYNC_FILE_RANGE_WRITE_AND_WAIT)


def umount(path: str, flags: int) -> None:
    """Call umount2(2)."""
    _call("umount2", os.fsencode(path), flags, subject=path)


def setns(descriptor: int, kind: int, subject: str = "") -> None:
    """Move the calling thread into a namespace. Errors name `subject`."""
    _call("setns", descriptor, kind, subject=subject)


def unshare(kind: int, subject: str = "") -> None:
    """Move the calling thread into a new namespace. Errors name `subject`."""
    _call("unshare", kind, subject=subject)


def preallocate(descriptor: int, offset: int, length: int) -> None:
    """Allocate disk blocks for a range of a file without changing its size."""
    span = ctypes.c_long(offset), ctypes.c_long(length)
    _call("fallocate", descriptor, _FALLOC_FL_KEEP_SIZE, *span)


def punch_hole(descriptor: int, offset: int, length: int) -> None:
    """Free the disk blocks of a range, which then reads as zeros."""
    span = ctypes.c_long(offset), ctypes.c_long(length)
    _call("fallocate", descriptor, _FALLOC_FL_KEEP_SIZE | _FALLOC_FL_PUNCH_HOLE, *span)


def map_file(descriptor: int, length: int) -> int:
    """Map a file for reading, and return the address, which the mmap module does not reveal."""
    size, offset = ctypes.c_size_t(length), ctypes.c_long(0)
    return _call("mmap", None, size, _PROT_READ, _MAP_SHARED, descriptor, offset)


def populate(address: int, length: int) -> None:
    """Fault in a mapping's pages. This is only a hint, so errors are ignored, as before Linux 5.14."""
    _libc.madvise(ctypes.c_void_p(address), ctypes.c_size_t(length), _MADV_POPULATE_READ)


def unmap(address: int, length: int) -> None:
    """Call munmap(2)."""
    _call("munmap", ctypes.c_void_p(address), ctypes.c_size_t(length))


def quotactl_fd(descriptor: int, command: int, quota_id: int, data: bytes) -> bytes:
    """Call quotactl_fd(2), and return `data` as the kernel left it."""
    buffer = ctypes.create_string_buffer(data, len(data))
    numbers = map(ctypes.c_ulong, (_SYS_QUOTACTL_FD, descriptor, command, quota_id))
    _call("syscall", *numbers, buffer, subject="quotactl_fd")
    return buffer.raw


def sethostname(name: str) -> None:
    """Call sethostname(2)."""
    _call("sethostname", name.encode(), len(name.encode()), subject=name)


def prctl(option: int, value: int) -> bool:
    """Set a process option. Returns False if the system rejects it."""
    try:
        _call("prctl", option, *map(ctypes.c_ulong, (value, 0, 0, 0)))
    except OSError:
        return False
    return True


def set_thread_fs_identity(uid: int, gid: int) -> None:
    """Access files as this user, with no supplementary groups, in the calling thread only.

    setfsuid(2) reports no errors, so the caller must check the effect.
    """
    machine = os.uname().machine
    if machine not in _SYS_SETGROUPS:
        raise OSError(errno.ENOSYS, f"setgroups is not supported on {machine}")
    # The C library's setgroups changes every thread of the process.
    _call("syscall", _SYS_SETGROUPS[machine], 0, None, subject="setgroups")
    _libc.setfsgid(gid)
    _libc.setfsuid(uid)


def memfd_create(name: str) -> int:
    """Open an anonymous file in memory. Portable Python builds, such as conda's, lack `os.memfd_create`."""
    return _call("memfd_create", name.encode(), _MFD_CLOEXEC)


def duplicate_from(pid: int, descriptor: int) -> int:
    """Duplicate another process's file descriptor with pidfd_getfd(2), which needs permission to trace it."""
    process = _call("syscall", _SYS_PIDFD_OPEN, pid, 0, subject="pidfd_open")
    try:
        return _call("syscall", _SYS_PIDFD_GETFD, process, descriptor, 0, subject="pidfd_getfd")
    finally:
        os.close(process)


def malloc_trim() -> bool:
    """Return free memory to the OS. Returns whether any was released, which requires glibc."""
    return hasattr(_libc, "malloc_trim") and bool(_libc.malloc_trim(0))


def clock_state() -> int:
    """Return the clock state that adjtimex(2) reports, or -1 if the call fails."""
    # A zeroed struct timex has no mode bits set, so the call only reads.
    return int(_libc.adjtimex(ctypes.create_string_buffer(512)))


def landlock_version() -> int:
    """Return the kernel's Landlock ABI version, or 0 without Landlock."""
    arguments = None, ctypes.c_size_t(0), _LANDLOCK_CREATE_RULESET_VERSION
    return max(0, int(_libc.syscall(_SYS_LANDLOCK_CREATE_RULESET, *arguments)))


def raise_in_thread(thread_id: int, error: type[BaseException] | None) -> None:
    """Raise an exception in a thread once it executes Python code, or with None, withdraw one. This calls the interpreter."""
    value = None if error is None else ctypes.py_object(error)
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), value)
