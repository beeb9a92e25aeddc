"""The watchdog process, with real processes and no agent. tests/drill/test_fenced_database.py covers each driver."""

import asyncio
import contextlib
import fcntl
import signal
import subprocess
import time

import pytest

from nomadpy.agent.drivers.shutdown import TaskNotes
from nomadpy.agent.drivers.supervisor.process import read_stat
from nomadpy.agent.fencing import lease_file
from nomadpy.agent.fencing.base import Deadline
from nomadpy.agent.fencing.host import HostWatchdogs
from nomadpy.demo.client import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def watchdogs(tmp_path):
    watchdogs = HostWatchdogs(tmp_path / "leases", lambda alloc_id: str(tmp_path / alloc_id))
    yield watchdogs
    watchdogs.retire(keep=())


@contextlib.contextmanager
def task(root, kill_signal="SIGTERM"):
    with subprocess.Popen(["sleep", "600"]) as process:
        try:
            notes = TaskNotes.of(f"{root}/alloc", "db", 1)
            notes.write(process.pid, read_stat(process.pid).start_ticks, kill_signal, 5)
            yield process
        finally:
            process.kill()


def arm(watchdogs, signal_in_s, kill_in_s):
    deadline = Deadline(time.monotonic() + signal_in_s, time.monotonic() + kill_in_s)
    asyncio.run(watchdogs.arm("a1", deadline))
    return deadline


def is_unlocked(file):
    with contextlib.suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def test_expiry_signals_only_the_allocations_own_tasks(watchdogs, tmp_path):
    with task(tmp_path / "a1") as own, task(tmp_path / "a2") as other:
        arm(watchdogs, 600, 600)
        deadline = arm(watchdogs, 0.5, 600)
        assert own.wait(60) == -signal.SIGTERM
        assert time.monotonic() >= deadline.signal_s
        assert other.poll() is None
    assert TaskNotes.of(f"{tmp_path}/a1/alloc", "db", 1).was_interrupted()


def test_a_task_that_ignores_its_signal_or_starts_late_is_killed(watchdogs, tmp_path):
    with task(tmp_path / "a1", "SIGWINCH") as stubborn:
        arm(watchdogs, 0, 0.3)
        assert stubborn.wait(60) == -signal.SIGKILL
    with task(tmp_path / "a1", "SIGWINCH") as late:
        assert late.wait(60) == -signal.SIGKILL


def test_deleting_the_lease_file_does_not_disarm_the_watchdog(watchdogs, tmp_path):
    with task(tmp_path / "a1") as process:
        arm(watchdogs, 1, 1)
        with (tmp_path / "leases/a1").open() as file:
            watchdogs.retire(keep=())
            assert process.wait(60) < 0
            until(lambda: is_unlocked(file), seconds=60, what="the watchdog to exit")


def test_a_disarmed_watchdog_exits_and_leaves_the_task_running(watchdogs, tmp_path):
    with task(tmp_path / "a1") as process:
        arm(watchdogs, 600, 600)
        with (tmp_path / "leases/a1").open() as file:
            assert not is_unlocked(file)
            watchdogs.disarm("a1")
            until(lambda: is_unlocked(file), seconds=60, what="the watchdog to exit")
        assert process.poll() is None


def test_a_deadline_does_not_survive_a_reboot(watchdogs, monkeypatch):
    assert arm(watchdogs, 600, 605) == watchdogs.deadline("a1")
    monkeypatch.setattr(lease_file, "boot_id", lambda: "next boot")
    assert watchdogs.deadline("a1") is None
