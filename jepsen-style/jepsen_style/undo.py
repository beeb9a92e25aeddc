"""A cleanup journal, written before each resource is created, so that `run.py heal` can clean up after a crash.

Each run has one file, named after its PID and start time. Cleanup is idempotent. `heal` touches only what certainly
belongs to a run: names that the kit generates, directories that the user owns, and processes that started after the
run.
"""

import contextlib
import errno
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Literal

import msgspec

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import is_alive, processes_of, remove_folder
from nomadpy.runtime.clock import SystemClock

Kind = Literal["folder", "netns", "link", "mount", "cgroup", "written"]


class Undo(msgspec.Struct, frozen=True):
    """One resource to clean up.

    folder: kill its processes (including stopped ones) and containers, then delete it. netns, link: delete it by
    name. mount: unmount it, even if it is busy. cgroup: kill its processes, even if frozen, and delete it
    recursively. written: data in an external cluster, as "WORKLOAD RUN ADDRESSES". Removing it requires that
    cluster's certificates.
    """

    kind: Kind
    name: str


class Run(msgspec.Struct, frozen=True):
    """A run's journal file. `started` is its process start time in clock ticks, which detects PID reuse."""

    pid: int
    started: int
    entries: list[Undo]


END_S = 10.0
FOLDER = "nomadpy-jepsen-"
"""The name prefix of the kit's directories and cgroups."""


def started(pid: int) -> int:
    """Return a process's start time in clock ticks since boot, or 0 if it does not exist."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except OSError:
        return 0
    return int(stat.rpartition(")")[2].split()[19])


def undo_folder() -> Path:
    """Return the journal directory."""
    return Path(tempfile.gettempdir()) / f"nomadpy-jepsen-{os.getuid()}"


class UndoList:
    """Records and cleans up the resources of one run."""

    def __init__(self, folder: Path | None = None, run_id: str = "") -> None:
        """run_id: gives a journal that may outlive its run a separate file from this process's next run."""
        home = folder or undo_folder()
        home.mkdir(mode=0o700, exist_ok=True)
        self._pid = os.getpid()
        self._started = started(self._pid)
        self._file = home / f"{self._pid}-{self._started}{run_id and '-'}{run_id}.json"
        self._entries: list[Undo] = []

    def note(self, kind: Kind, name: str) -> None:
        """Record a resource before it is created."""
        self._entries.append(Undo(kind, name))
        draft = self._file.with_suffix(".new")
        draft.write_bytes(msgspec.json.encode(Run(self._pid, self._started, self._entries)))
        draft.replace(self._file)

    def undo_all(self) -> None:
        """Clean up everything, newest first, and delete the journal."""
        undo(self._entries, self._started)
        self.forget()

    def forget(self) -> None:
        """Delete the journal once everything is cleaned up."""
        self._entries = []
        self._file.unlink(missing_ok=True)


def undo(entries: list[Undo], since: int = 0) -> None:
    """Undo, newest first. since: the start of the run in clock ticks; older processes are left alone."""
    for entry in reversed(entries):
        if entry.kind == "folder":
            _remove_directory(entry.name, since)
        else:
            _UNDO[entry.kind](entry.name)


def _remove_directory(name: str, since: int) -> None:
    directory = Path(name)

    def ended() -> bool:
        pids = [pid for pid in processes_of(directory) if started(pid) >= since]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not pids

    until(ended, seconds=END_S, what=f"the processes of {directory} to exit")
    _kill_containers(directory)
    if directory.exists():
        remove_folder(directory)


def _kill_containers(directory: Path) -> None:
    """Kill processes whose root is in the directory, because containers outlive their daemon and its shims."""
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            mounts = (entry / "mountinfo").read_text(encoding="utf-8", errors="replace")
        except OSError:
            continue
        # Fields: ID, parent, device, root and mount point. Overlay layers are listed last.
        roots = [line for line in mounts.splitlines() if line.split(" ")[4:5] == ["/"]]
        if any(f"{directory}/" in line for line in roots):
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(entry.name), signal.SIGKILL)


def _netns(name: str) -> None:
    if Path(f"/run/netns/{name}").exists():
        subprocess.run(["ip", "netns", "del", name], check=True)


def _link(name: str) -> None:
    if Path(f"/sys/class/net/{name}").exists():
        subprocess.run(["ip", "link", "del", name], check=True)


def _mount(name: str) -> None:
    mounts = Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()
    for _ in [m for m in mounts if m.split(" ")[1] == name]:
        subprocess.run(["umount", "-l", name], check=True)


def _cgroup(name: str) -> None:
    top = Path(name)
    if not top.is_dir():
        return
    groups = [Path(g) for g, _, _ in os.walk(top, topdown=False)]
    for group in groups:
        for file, thawed in (("freezer.state", "THAWED"), ("cgroup.freeze", "0")):
            if (group / file).exists():
                (group / file).write_text(thawed, encoding="ascii")
    for group in groups:
        until(lambda g=group: _ended(g), seconds=60, what=f"{group} to be empty")  # type: ignore[misc]


def _ended(group: Path) -> bool:
    """Return whether the cgroup is gone. An exiting process keeps it busy briefly after it is no longer listed."""
    for pid in (group / "cgroup.procs").read_text(encoding="ascii").split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGKILL)
    try:
        group.rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False
    return True


_UNDO: dict[Kind, Callable[[str], None]] = {
    "netns": _netns,
    "link": _link,
    "mount": _mount,
    "cgroup": _cgroup,
}


def _nobody(_: str) -> bool:
    return False


def heal(
    folder: Path | None = None,
    report: Callable[[str], None] = lambda _: None,
    remove_written: Callable[[str], bool] = _nobody,
) -> list[Undo]:
    """Clean up after dead runs, and return what was removed. report: receives a message for each skipped resource.

    remove_written: removes the named data from a cluster and returns whether it succeeded. If not, the entry is kept.
    """
    healed: list[Undo] = []
    home = folder or undo_folder()
    if not home.is_dir():
        return healed
    if home.stat().st_uid != os.geteuid():
        report(f"skipped {home}: it belongs to another user")
        return healed
    for file in sorted(home.glob("*.json")):
        run = _read(file)
        if is_alive(run.pid) and started(run.pid) == run.started:
            continue
        entries = []
        written = [entry for entry in run.entries if entry.kind == "written"]
        removed = [entry for entry in written if remove_written(entry.name)]
        for entry in run.entries:
            if entry.kind == "written":
                continue
            reason = _foreign(entry, run.pid)
            if reason:
                report(f"skipped {entry.kind} {entry.name}: {reason}")
            else:
                entries.append(entry)
        undo(entries, run.started)
        healed += [*entries, *removed]
        if len(removed) == len(written):
            file.unlink()
    return healed


def _read(file: Path) -> Run:
    """Read a run's journal. Earlier versions wrote only the entries, and named the file after the process."""
    raw = file.read_bytes()
    if not raw.startswith(b"["):
        return msgspec.json.decode(raw, type=Run)
    pid = int(file.stem)
    age_s = SystemClock().now_ns() / 1e9 - file.stat().st_mtime
    uptime_s = float(Path("/proc/uptime").read_text(encoding="ascii").split()[0])
    noted = int((uptime_s - age_s) * os.sysconf("SC_CLK_TCK"))
    # A process that started after the last entry has reused the PID.
    start_ticks = started(pid)
    return Run(
        pid, start_ticks if start_ticks <= noted else 0, msgspec.json.decode(raw, type=list[Undo])
    )


def _foreign(entry: Undo, pid: int) -> str:
    """Return why a journaled resource does not belong to the kit, or "" if it does or is gone."""
    path = Path(entry.name)
    if entry.kind in ("netns", "link"):
        name_match = re.fullmatch(rf"nj{pid % 100000}[a-z]\d*", entry.name)
        return "" if name_match else "the kit does not generate this name"
    if entry.kind == "mount":
        mounts = Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()
        sources = {line.split(" ")[0] for line in mounts if line.split(" ")[1] == entry.name}
        return "" if sources <= {"faultfs"} else "something else is mounted there"
    if not path.name.startswith(FOLDER) or ".." in path.parts:
        return "the kit does not generate this name"
    if entry.kind == "cgroup":
        return "" if path.is_relative_to("/sys/fs/cgroup") else "it is not a cgroup"
    if path.is_symlink():
        return "it is a symlink"
    if path.exists() and path.stat().st_uid != os.geteuid():
        return "it belongs to another user"
    return ""
