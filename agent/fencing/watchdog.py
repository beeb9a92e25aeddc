"""The process that kills one allocation's tasks when its lease expires, without the agent or a container runtime.

Usage: python -I -S watchdog.py FD ALLOCATION_DIRECTORY [CGROUP...]. FD is the lease file, whose lock shows that the watchdog
is running. After the deadline it keeps looking for tasks, because a start may have been in progress.
"""

import contextlib
import glob
import json
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator

if __name__ == "__main__":
    # Isolated mode has no path to our package; the standard library still comes first.
    sys.path.append(os.path.abspath(__file__).rsplit("/nomadpy/agent/", 1)[0])

from nomadpy.agent.drivers import shutdown
from nomadpy.agent.drivers.supervisor import process, tasks
from nomadpy.agent.fencing import lease_file
from nomadpy.agent.orphans.processes import isolated_processes

_POLL_S = 0.25


def _supervised_processes(root: str) -> Iterator[int]:
    """The supervisor records a task before it runs, so this includes tasks that the agent never saw start."""
    for path in glob.glob(f"{glob.escape(root)}/.nomadpy/{tasks.record_name('*')}"):
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            with open(path, encoding="utf-8") as file:
                record = json.load(file)
            if record["exit"] is None and record["boot_id"] == process.boot_id():
                leader = process.Identity(record["pid"], record["start_ticks"])
                yield from process.members_of(leader, record["mark"], record["cgroups"])


def _processes(root: str) -> set[int]:
    pids = {note.pid for _, note in shutdown.running_tasks(*os.path.split(root))}
    pids.update(_supervised_processes(root))
    with contextlib.suppress(OSError):
        pids.update(isolated_processes(root))
    return pids


def _signal_tasks(root: str) -> None:
    for notes, note in shutdown.running_tasks(*os.path.split(root)):
        # Without the mark, a clean exit would count as finished work, so such a task only gets SIGKILL.
        with contextlib.suppress(OSError):
            notes.mark_interrupted()
            process.deliver(note.pid, note.signal)


def _kill_tasks(root: str) -> None:
    for pid in _processes(root):
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def _watch(fd: int, root: str, deadline: tuple[float, float]) -> None:
    signaled = None
    while True:
        signal_s, kill_s = deadline = lease_file.read(fd) or deadline
        if kill_s == math.inf:
            return
        now_s = time.monotonic()  # noqa: TID251 - its own process, no Clock
        if now_s >= signal_s and signaled != deadline:
            signaled = deadline
            # A slow fsync must not delay the kill, and neither may a failure to create the thread.
            with contextlib.suppress(RuntimeError):
                threading.Thread(target=_signal_tasks, args=(root,), daemon=True).start()
        if now_s >= kill_s:
            _kill_tasks(root)
        is_retired = not os.fstat(fd).st_nlink or signal.SIGTERM in signal.sigpending()
        if is_retired and not _processes(root):
            return
        time.sleep(_POLL_S)  # noqa: TID251


def _write(path: str, text: str) -> None:
    with open(path, "w", encoding="ascii") as file:
        file.write(text)


def main(fd: int, root: str, cgroups: list[str]) -> None:
    """Leave the agent's service and process tree. The first process exits with status 0 once the timer is running."""
    deadline = lease_file.read(fd)
    if deadline is None:
        sys.exit("the lease file is unreadable")
    process.make_cgroups(cgroups)
    for cgroup in cgroups:
        _write(f"{cgroup}/cgroup.procs", "0")
    # This needs privileges that a rootless agent lacks.
    with contextlib.suppress(OSError):
        _write("/proc/self/oom_score_adj", "-1000")
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT, signal.SIGHUP))
    if os.fork() == 0:
        os.dup2(sys.stdout.fileno(), sys.stderr.fileno())
        _watch(fd, root, deadline)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], sys.argv[3:])
