"""Decide whether `restic unlock` is safe to run. Pure, except for `process_exists`.

restic removes every lock whose date is over 30 minutes old. For a younger lock with this host's name, it sends SIGHUP to the
lock's PID, and removes the lock if that fails. After a reboot, that signal can kill an unrelated process. And if a clock is wrong,
or another host has the same name, the lock may be in use, so that a prune would delete the data of a backup in progress.
"""

import os
import re
from collections.abc import Callable, Container
from typing import NamedTuple

import msgspec

from nomadpy.hcl.durations import parse_duration
from nomadpy.runtime.units import SECOND

EXPIRY_S = 30 * 60
UNREFRESHED_S = 10 * 60
"""A running restic refreshes its lock every 5 minutes, which gives it a new ID."""
_HOLDER = re.compile(r"already locked.* by PID (\d{1,9}) on (\S+) by .*?\((\S+) ago\)")


class HeldLock(NamedTuple):
    """A lock in the repository. age_s: since its date. watched_s: since this agent first saw its ID, by the monotonic clock."""

    hostname: str
    pid: int
    age_s: float
    watched_s: float = 0.0

    @property
    def looks_expired(self) -> bool:
        return self.age_s > EXPIRY_S


class Host(NamedTuple):
    """agent_age_s: since the agent started. failed_pids: the agent's recent runs of restic that may have left a lock."""

    name: str
    agent_age_s: float
    failed_pids: Container[int]
    has_process: Callable[[int], bool]

    def is_stale(self, lock: HeldLock) -> bool:
        """Whether restic would remove the lock without a signal that reaches a process, and no process still needs it."""
        if lock.looks_expired and lock.watched_s > UNREFRESHED_S:
            return True
        if lock.hostname != self.name or lock.pid <= 0 or self.has_process(lock.pid):
            return False
        is_from_future = lock.age_s < -UNREFRESHED_S
        is_abandoned = lock.age_s > min(self.agent_age_s, UNREFRESHED_S)
        return lock.pid in self.failed_pids or is_from_future or is_abandoned

    def is_hazard(self, lock: HeldLock) -> bool:
        """Whether `restic unlock` must not run while the lock exists."""
        return (lock.looks_expired or lock.hostname == self.name) and not self.is_stale(lock)


class LockFile(msgspec.Struct):
    """The output of `restic cat lock`."""

    time: str
    hostname: str = ""
    pid: int = 0


def named_in(error: str) -> HeldLock | None:
    """Return the lock that restic's error reports, or None if the message has another format."""
    if (match := _HOLDER.search(error)) is None:
        return None
    try:
        return HeldLock(match[2], int(match[1]), parse_duration(match[3]) / SECOND)
    except ValueError:
        return None


def process_exists(pid: int) -> bool:
    """Unlike psutil's check, this also finds a thread's ID, which receives signals too."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError, OverflowError:
        return False
    except PermissionError:
        pass
    return True
