"""Run a program that dies with the agent and cannot follow symlinks inside a directory: `confine.py DIRECTORY PROGRAM...`.

restic runs as root while tasks change the volume. A task could otherwise replace a directory with a symlink between two of
restic's system calls, and get the host's files into its backup.
"""

from __future__ import annotations

import os
import signal
import sys

from nomadpy.runtime import libc

_MS_REMOUNT, _MS_NOSYMFOLLOW = 0x20, 0x100
_ST_NOSYMFOLLOW = 0x2000


def main(directory: str, *command: str) -> None:
    """An empty `directory` skips the mount. So does an agent without root, whose tasks run as its own user."""
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGINT)
    if directory and os.geteuid() == 0:
        try:
            libc.unshare(libc.CLONE_NEWNS)
            libc.mount("", "/", flags=libc.MS_REC | libc.MS_SLAVE)
            libc.mount(directory, directory, flags=libc.MS_BIND)
            strict = _MS_REMOUNT | libc.MS_BIND | libc.MS_RDONLY | _MS_NOSYMFOLLOW
            libc.mount("", directory, flags=strict)
        except OSError as error:
            sys.exit(f"cannot mount the volume for the backup: {error}")
        if not os.statvfs(directory).f_flag & _ST_NOSYMFOLLOW:
            sys.exit("volume backups require Linux 5.10 or later")
    if directory:
        os.chdir(os.path.dirname(directory))
    os.execv(command[0], command)  # noqa: S606 - the path of restic


if __name__ == "__main__":
    main(*sys.argv[1:])
