"""Start and control the watchdog processes of a real host, one for each allocation with a lease."""

import asyncio
import contextlib
import fcntl
import math
import os
import subprocess
import sys
from collections.abc import Callable, Container, Iterator
from pathlib import Path

from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.shutdown import TaskNotes
from nomadpy.agent.fencing import lease_file
from nomadpy.agent.fencing.base import Deadline
from nomadpy.runtime.descriptors import open_fd

_SCRIPT = Path(__file__).absolute().with_name("watchdog.py")
_START_TIMEOUT_S = 20.0


class HostWatchdogs:
    """See Watchdogs. directory: holds the lease files, out of the tasks' reach. root: returns an allocation's directory."""

    def __init__(self, directory: Path, root: Callable[[str], str]) -> None:
        self._directory, self._root = directory, root

    def deadline(self, alloc_id: str) -> Deadline | None:
        """See Watchdogs."""
        try:
            with self._open(alloc_id, os.O_RDONLY) as fd:
                times = lease_file.read(fd)
        except FileNotFoundError:
            return None
        except OSError:
            # An unknown deadline must not be extended.
            return Deadline(0, 0)
        return Deadline(*times) if times else None

    async def arm(self, alloc_id: str, deadline: Deadline) -> None:
        """See Watchdogs."""
        await asyncio.to_thread(self._arm, alloc_id, deadline)

    def covers(self, alloc_id: str, task: str, attempt: int) -> bool:
        """See Watchdogs. Drivers record a task's process only if it runs on this host."""
        return TaskNotes.of(f"{self._root(alloc_id)}/alloc", task, attempt).read() is not None

    def disarm(self, alloc_id: str) -> None:
        """See Watchdogs."""
        with contextlib.suppress(FileNotFoundError), self._open(alloc_id, os.O_WRONLY) as fd:
            (self._directory / alloc_id).unlink()
            lease_file.write(fd, math.inf, math.inf)

    def retire(self, keep: Container[str]) -> None:
        """See Watchdogs. The next call retries what fails."""
        with contextlib.suppress(OSError):
            for path in self._directory.iterdir():
                if path.name not in keep:
                    path.unlink()

    @contextlib.contextmanager
    def _open(self, alloc_id: str, flags: int) -> Iterator[int]:
        with open_fd(self._directory / alloc_id, flags, 0o600) as fd:
            yield fd

    def _arm(self, alloc_id: str, deadline: Deadline) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        with self._open(alloc_id, os.O_RDWR | os.O_CREAT) as fd:
            lease_file.write(fd, *deadline)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return
            _start(fd, self._root(alloc_id))


def _start(fd: int, root: str) -> None:
    cgroup_dirs = cgroups.supervisor_folders(cgroups.detect(), cgroups.DEFAULT_PARENT)
    try:
        subprocess.run(
            [sys.executable, "-I", "-S", _SCRIPT, str(fd), root, *cgroup_dirs],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env={},
            cwd="/",
            pass_fds=[fd],
            start_new_session=True,
            timeout=_START_TIMEOUT_S,
            check=True,
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(f"it did not start within {_START_TIMEOUT_S:g}s") from error
    except subprocess.CalledProcessError as error:
        reason = error.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise OSError(f"it exited with status {error.returncode}: {reason}") from error
