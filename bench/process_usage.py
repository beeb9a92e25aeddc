"""Read the CPU time, memory and wakeups of agents and their helper processes from Linux."""

import contextlib
import re
import time
from collections.abc import Iterable
from pathlib import Path

import psutil

_VOLUNTARY_SWITCHES = re.compile(r"^voluntary_ctxt_switches:\s+(\d+)", re.MULTILINE)


def without(processes: Iterable[psutil.Process], *, name: str) -> list[psutil.Process]:
    """Return the processes that are running a program other than `name`."""
    remaining = []
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.name() != name:
                remaining.append(process)
    return remaining


def cpu_s(processes: Iterable[psutil.Process]) -> float:
    """Return the CPU time so far, including that of children that have exited."""
    total = 0.0
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess, OSError):
            times = process.cpu_times()
            total += _own_cpu_s(process.pid) + times.children_user + times.children_system
    return total


def _own_cpu_s(pid: int) -> float:
    # /proc counts in steps of 10 ms, too coarse for an idle agent. This is the ID that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~pid << 3 | 2)


def pss_mb(processes: Iterable[psutil.Process]) -> float:
    """Return the proportional set size in MiB, which divides each shared page among its users."""
    total = 0
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return total / 2**20


def wakeups_by_thread(processes: Iterable[psutil.Process]) -> dict[str, int]:
    """Return how often each thread has gone to sleep."""
    wakeups = {}
    for process in processes:
        for thread in Path(f"/proc/{process.pid}/task").glob("*"):
            with contextlib.suppress(OSError):
                if match := _VOLUNTARY_SWITCHES.search((thread / "status").read_text()):
                    wakeups[thread.name] = int(match[1])
    return wakeups
