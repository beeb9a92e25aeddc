"""Stop all tasks when the host shuts down, and record that their work was interrupted.

Drivers keep a note of each running task's main process in its allocation directory. At shutdown, systemd runs this file
(`python -I -S shutdown.py`, in the agent's alloc_dir) while the network and `secrets/` are still there; see
daemon/systemd.py. It marks each task before signaling it, so the next agent does not mistake exit code 0 for finished work.
"""

import contextlib
import glob
import json
import os
import signal
import sys
import time
from collections.abc import Iterable
from typing import NamedTuple

if __name__ == "__main__":
    # Isolated mode has no path to our package; the standard library still comes first.
    sys.path.append(os.path.abspath(__file__).rsplit("/nomadpy/agent/", 1)[0])

from nomadpy.agent.drivers.supervisor import process
from nomadpy.runtime.descriptors import open_fd

INTERRUPTED = "The host stopped the task before it finished"
# models.agent_folders.STATE_DIR, whose package cannot be imported without site-packages.
_STATE_DIR = ".nomadpy"
_NOTE = ".process"
_MARK = ".interrupted"
_POLL_S = 0.05
_KILL_WAIT_S = 5.0


class Note(NamedTuple):
    """A task's main process, and how to stop it."""

    pid: int
    start_ticks: int
    boot_id: str
    signal: int
    timeout_s: float

    def lives(self) -> bool:
        """Whether that process is still running."""
        identity = process.Identity(self.pid, self.start_ticks)
        return self.boot_id == process.boot_id() and identity.lives()


class TaskNotes:
    """The note and the interruption mark of one start of a task. Methods block briefly."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix

    @classmethod
    def of(cls, shared_dir: str, task: str, attempt: int) -> TaskNotes:
        """shared_dir: the allocation's `alloc/` directory."""
        root = os.path.dirname(shared_dir.rstrip("/"))
        return cls(os.path.join(root, _STATE_DIR, f"{task}.{attempt}"))

    def write(self, pid: int, start_ticks: int, signal_name: str, timeout_s: float) -> None:
        """Record the running process. An empty or unknown signal name means SIGTERM. Raises OSError."""
        name = f"SIG{signal_name.upper().removeprefix('SIG')}"
        number = signal.Signals.__members__.get(name, signal.SIGTERM)
        chosen = int(signal_name) if signal_name.isdecimal() else int(number)
        os.makedirs(os.path.dirname(self._prefix), exist_ok=True)
        with open(f"{self._prefix}.new", "w", encoding="utf-8") as file:
            json.dump(Note(pid, start_ticks, process.boot_id(), chosen, timeout_s)._asdict(), file)
        os.rename(f"{self._prefix}.new", self._prefix + _NOTE)

    def read(self) -> Note | None:
        """The note; None when it is missing or a power cut truncated it."""
        try:
            with open(self._prefix + _NOTE, encoding="utf-8") as file:
                return Note(**json.load(file))
        except OSError, ValueError, TypeError:
            return None

    def mark_interrupted(self) -> None:
        """Durably record that the host is stopping the task. Raises OSError."""
        os.close(os.open(self._prefix + _MARK, os.O_WRONLY | os.O_CREAT, 0o600))
        with open_fd(os.path.dirname(self._prefix), os.O_RDONLY | os.O_DIRECTORY) as directory:
            os.fsync(directory)

    def was_interrupted(self) -> bool:
        """Whether the host stopped the task."""
        return os.path.exists(self._prefix + _MARK)

    def remove(self) -> None:
        """Delete both files."""
        for suffix in (_NOTE, _MARK):
            process.unlink_if_there(self._prefix + suffix)


def running_tasks(alloc_dir: str, alloc_id: str = "*") -> list[tuple[TaskNotes, Note]]:
    """Every task below `alloc_dir` whose main process is running."""
    paths = glob.glob(
        f"{glob.escape(alloc_dir)}/{alloc_id}/{_STATE_DIR}/*{_NOTE}", include_hidden=True
    )
    all_notes = [TaskNotes(path.removesuffix(_NOTE)) for path in sorted(paths)]
    return [(notes, note) for notes in all_notes if (note := notes.read()) and note.lives()]


def stop_tasks(alloc_dir: str, alloc_ids: Iterable[str] = ("*",)) -> int:
    """Signal every running task, and kill those that outlast their kill_timeout. Blocks; returns how many ran."""
    stopping = []
    for notes, note in (task for key in alloc_ids for task in running_tasks(alloc_dir, key)):
        if not note.lives():
            continue
        try:
            notes.mark_interrupted()
        except OSError as error:
            # Without the mark, a clean exit would count as finished work.
            sys.stderr.write(
                f"killing process {note.pid}: cannot record its interruption: {error}\n"
            )
            _send(note, signal.SIGKILL)
        else:
            _send(note, note.signal)
        stopping.append(note)
    count, started_s = len(stopping), time.monotonic()  # noqa: TID251 - its own process, no Clock
    while stopping:
        time.sleep(_POLL_S)  # noqa: TID251
        waited_s = time.monotonic() - started_s  # noqa: TID251
        stopping = [n for n in stopping if n.lives() and waited_s < n.timeout_s + _KILL_WAIT_S]
        for note in stopping:
            if waited_s >= note.timeout_s:
                _send(note, signal.SIGKILL)
    return count


def _send(note: Note, number: int) -> None:
    with contextlib.suppress(OSError):
        process.deliver(note.pid, number)


if __name__ == "__main__":
    sys.stdout.write(f"stopped {stop_tasks(os.getcwd())} tasks\n")
