"""Find running tasks by their environment variables in /proc, without relying on the nodes."""

import os
from collections.abc import Iterable
from pathlib import Path

import msgspec

_TASK_VARIABLES = (b"NOMAD_ALLOC_ID", b"NOMAD_JOB_ID", b"NOMAD_TASK_NAME", b"NOMAD_ALLOC_NAME")


class Live(msgspec.Struct, frozen=True, kw_only=True):
    """A task's root process. `started` is its start time in clock ticks, which detects PID reuse."""

    alloc: str
    name: str
    job: str
    task: str
    pid: int
    started: int

    @property
    def identity(self) -> tuple[int, int]:
        """Identifies the process even if its PID is reused."""
        return self.pid, self.started


class _Process(msgspec.Struct, frozen=True):
    live: Live
    parent: int


def live_tasks(job_prefix: str) -> list[Live]:
    """Return the root process of each task whose job ID has the prefix, by allocation, task and PID.

    Children inherit the environment, so a root is a process whose parent does not belong to the task.
    """
    processes: dict[int, _Process] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            process = _process(entry, job_prefix.encode())
            if process is not None:
                processes[process.live.pid] = process
    # A child looks like a root if it and its parent exit between the two reads, so each root is read again.
    roots = [
        p.live
        for pid, p in processes.items()
        if not _same_task(processes.get(p.parent), p)
        and (reread := _process(Path(f"/proc/{pid}"), job_prefix.encode())) is not None
        and reread.live == p.live
    ]
    return sorted(roots, key=lambda process: (process.alloc, process.task, process.pid))


def _same_task(parent: _Process | None, child: _Process) -> bool:
    return (
        parent is not None
        and parent.live.alloc == child.live.alloc
        and parent.live.task == child.live.task
    )


def _process(entry: Path, job_prefix: bytes) -> _Process | None:
    try:
        environment = (entry / "environ").read_bytes()
        if job_prefix not in environment:
            return None
        stat = (entry / "stat").read_text(encoding="ascii", errors="replace")
    except OSError, ValueError:
        # The process exited during the scan.
        return None
    variables = dict(pair.partition(b"=")[::2] for pair in environment.split(b"\0"))
    alloc, job, task, name = (variables.get(key, b"").decode() for key in _TASK_VARIABLES)
    fields = stat.rpartition(")")[2].split()
    if not alloc or not job.encode().startswith(job_prefix) or fields[0] in ("Z", "X"):
        return None
    live = Live(
        alloc=alloc, name=name, job=job, task=task, pid=int(entry.name), started=int(fields[19])
    )
    return _Process(live, int(fields[1]))


def open_files(pid: int) -> int:
    """Return a process's number of open file descriptors, or 0 if it has exited."""
    try:
        return len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return 0


def mounts_below(folder: Path) -> list[str]:
    """Return the mount points under a directory, as seen by this process."""
    lines = Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()
    points = (line.split(" ")[1] for line in lines)
    return sorted(point for point in points if point.startswith(f"{folder}/"))


def control_groups(names: Iterable[str]) -> list[str]:
    """Return the cgroups in any hierarchy whose name starts with one of `names`."""
    requested = tuple(names)
    if not requested:
        return []
    cgroups = []
    for directory, children, _ in os.walk("/sys/fs/cgroup"):
        cgroups += [
            os.path.join(directory, name) for name in children if name.startswith(requested)
        ]
    return sorted(cgroups)
