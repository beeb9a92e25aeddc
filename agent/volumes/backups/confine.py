"""Run restic so that it dies with the agent and cannot follow symlinks inside a directory: `confine.py DIRECTORY PROGRAM...`.

restic runs as root while tasks change the volume. A task could otherwise replace a directory with a symlink between two of
restic's system calls, and get the host's files into its backup.
"""

import os
import signal
import stat
import sys

from nomadpy.agent.volumes.backups.fidelity import INEXACT_TAG, inexact_parts
from nomadpy.runtime import libc

MOUNTS_VARIABLE = "NOMADPY_BACKUP_MOUNTS"
"""Names a file with a volume's path, and the parts of it to mount into a staged DIRECTORY; see stage.py."""
_MS_REMOUNT, _MS_NOSYMFOLLOW = 0x20, 0x100
_ST_NOSYMFOLLOW = 0x2000


def main(directory: str, *command: str) -> None:
    """An empty `directory` skips the mount. So does an agent without root, whose tasks run as its own user."""
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGINT)
    if directory and os.geteuid() == 0:
        try:
            libc.unshare(libc.CLONE_NEWNS)
            libc.mount("", "/", flags=libc.MS_REC | libc.MS_SLAVE)
            _bind(directory, directory)
            if mounts := os.environ.get(MOUNTS_VARIABLE):
                _borrow(mounts, directory)
        except OSError as error:
            sys.exit(f"cannot mount the volume for the backup: {error}")
        if not os.statvfs(directory).f_flag & _ST_NOSYMFOLLOW:
            sys.exit("volume backups require Linux 5.10 or later")
    if directory:
        # Only here is it safe to walk what restic will read.
        if inexact := inexact_parts(directory):
            command += ("--tag", f"{INEXACT_TAG}={inexact}")
        os.chdir(os.path.dirname(directory))
    os.execv(command[0], command)  # noqa: S606 - the path of restic


def _bind(source: str, target: str) -> None:
    libc.mount(source, target, flags=libc.MS_BIND)
    libc.mount("", target, flags=_MS_REMOUNT | libc.MS_BIND | libc.MS_RDONLY | _MS_NOSYMFOLLOW)


def _borrow(mounts: str, directory: str) -> None:
    from pathlib import Path

    import msgspec

    from nomadpy.agent.volumes.capture.files import opened
    from nomadpy.agent.volumes.capture.tree import Resolver

    volume, parts = msgspec.msgpack.decode(Path(mounts).read_bytes())
    sources, targets = Resolver(Path(volume)), Resolver(Path(directory))
    for path, inode in parts:
        with opened(sources.resolve(path), os.O_PATH) as fd:
            status = os.fstat(fd)
            if status.st_ino != inode or stat.S_ISLNK(status.st_mode):
                raise OSError("a file was replaced just after the capture; try again")
            _bind(f"/proc/self/fd/{fd}", os.fsdecode(targets.resolve(path)))


if __name__ == "__main__":
    main(*sys.argv[1:])
