"""Run a program that dies with the agent and cannot follow symlinks inside a directory: `confine.py DIRECTORY PROGRAM...`.

restic runs as root while tasks change the volume. A task could otherwise replace a directory with a symlink between two of
restic's system calls, and get the host's files into its backup. This script imports nothing from nomadpy.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys

_PR_SET_PDEATHSIG = 1
_CLONE_NEWNS = 0x20000
_MS_RDONLY, _MS_REMOUNT, _MS_NOSYMFOLLOW, _MS_BIND = 0x1, 0x20, 0x100, 0x1000
_MS_REC, _MS_SLAVE = 0x4000, 0x80000
_ST_NOSYMFOLLOW = 0x2000


def main(directory: str, *command: str) -> None:
    """An empty `directory` skips the mount. So does an agent without root, whose tasks run as its own user."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGINT)
    if directory and os.geteuid() == 0:
        path, flags = os.fsencode(directory), ctypes.c_ulong
        strict = _MS_REMOUNT | _MS_BIND | _MS_RDONLY | _MS_NOSYMFOLLOW
        if (
            libc.unshare(_CLONE_NEWNS)
            or libc.mount(None, b"/", None, flags(_MS_REC | _MS_SLAVE), None)
            or libc.mount(path, path, None, flags(_MS_BIND), None)
            or libc.mount(None, path, None, flags(strict), None)
        ):
            sys.exit(f"cannot mount the volume for the backup: {os.strerror(ctypes.get_errno())}")
        if not os.statvfs(directory).f_flag & _ST_NOSYMFOLLOW:
            sys.exit("volume backups require Linux 5.10 or later")
    if directory:
        os.chdir(os.path.dirname(directory))
    os.execv(command[0], command)  # noqa: S606 - the path of restic


if __name__ == "__main__":
    main(*sys.argv[1:])
