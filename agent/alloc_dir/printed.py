"""Find what a task printed since its last start, in its rotated log files. All methods block, and raise OSError."""

import asyncio
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import msgspec

from nomadpy.agent.alloc_dir.run_directories import open_regular
from nomadpy.agent.alloc_dir.task_dir import SHARED
from nomadpy.agent.drivers.supervisor.rotation import indexes
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.jobs.run_files import INLINE_BYTES, MAX_STDOUT_BYTES
from nomadpy.runtime import logs

log = logs.get(__name__)

UNWRITTEN = "it may be incomplete, because the node could not write its log"
GAP = re.compile(rb"\[log: \d+ bytes lost: ")
"""What RotatingLog writes in place of output that it had to drop."""
_CONTINUATION_BYTES = bytes(range(0x80, 0xC0))


class Section(NamedTuple):
    """Part of a file. path: relative to the allocation directory."""

    path: str
    offset: int
    size: int


class _Notes(msgspec.Struct):
    """starts: by stream, the log file's number and size when the task last started. problem: as reported by its driver."""

    starts: dict[str, tuple[int, int]] = {}
    problem: str = ""


class PrintedOutput:
    """The stdout and stderr of one task. root: the allocation directory."""

    def __init__(self, root: Path, task: str) -> None:
        self._root = root
        self._prefix = f"{SHARED}/logs/{task}"
        self._notes_path = root / STATE_DIR / f"{task}.printed"

    def note_start(self) -> None:
        """Exclude everything that has been logged so far.

        This also creates the notes while the disk has space. If a later note does not fit, it leaves them unreadable.
        """
        notes = _Notes()
        for stream in ("stdout", "stderr"):
            prefix = f"{self._root}/{self._prefix}.{stream}"
            if numbers := indexes(prefix):
                notes.starts[stream] = (numbers[-1], os.lstat(f"{prefix}.{numbers[-1]}").st_size)
        self._save(notes)

    def note_problem(self, problem: str) -> None:
        """Record why the log may differ from what the task wrote."""
        self._save(_Notes(self._load().starts, problem))

    def stdout(self) -> tuple[list[Section], str]:
        """Return the end of stdout, up to its limit, and how it differs from what the task wrote."""
        sections, is_complete = self._sections("stdout")
        problem = self._load().problem
        if sum(section.size for section in sections) > MAX_STDOUT_BYTES:
            problem = f"it was cut to its last {MAX_STDOUT_BYTES >> 20} MiB; write large results to $NOMAD_OUTPUT_DIR"
        elif not is_complete:
            problem = "its start was cut by log rotation; raise the limits in the task's logs block"
        return _last(sections, MAX_STDOUT_BYTES), problem

    def start_of(self, stream: str) -> tuple[int, int]:
        """Return the number of a stream's log file, and its size, when the task last started."""
        return self._load().starts.get(stream, (0, 0))

    def stderr_tail(self) -> str:
        """Return the end of stderr."""
        sections, _ = self._sections("stderr")
        data = self.read(_last(sections, INLINE_BYTES))
        if len(data) == INLINE_BYTES:
            # The cut may be inside a character.
            data = data[:3].lstrip(_CONTINUATION_BYTES) + data[3:]
        return data.decode(errors="replace")

    def read(self, sections: Iterable[Section]) -> bytes:
        """Return the contents of small sections."""
        data = b""
        for section in sections:
            with open_regular(self._root, section.path) as file:
                file.seek(section.offset)
                data += file.read(section.size)
        return data

    def _sections(self, stream: str) -> tuple[list[Section], bool]:
        """Also return whether all of the stream's files still exist."""
        first, start = self.start_of(stream)
        prefix = f"{self._prefix}.{stream}"
        numbers = [number for number in indexes(f"{self._root}/{prefix}") if number >= first]
        sections = []
        for number in numbers:
            path = f"{prefix}.{number}"
            offset = start if number == first else 0
            if (size := os.lstat(self._root / path).st_size - offset) > 0:
                sections.append(Section(path, offset, size))
        return sections, numbers == list(range(first, first + len(numbers)))

    def _load(self) -> _Notes:
        try:
            return msgspec.json.decode(self._notes_path.read_bytes(), type=_Notes)
        except FileNotFoundError:
            return _Notes()
        except msgspec.DecodeError:
            return _Notes(
                problem="it may be incomplete or include earlier attempts, because the disk was full or the host crashed"
            )

    def _save(self, notes: _Notes) -> None:
        self._notes_path.parent.mkdir(mode=0o700, exist_ok=True)
        self._notes_path.write_bytes(msgspec.json.encode(notes))


async def record_problem(alloc_dir: str, task: str, problem: str) -> None:
    """Let a driver say how a task's stdout differs from its log. alloc_dir: the directory that its group shares."""
    printed = PrintedOutput(Path(alloc_dir).parent, task)
    try:
        await asyncio.to_thread(printed.note_problem, problem)
    except OSError as error:
        log.warning("failed to record a log problem", task=task, error=str(error))


def _last(sections: list[Section], limit_bytes: int) -> list[Section]:
    kept = []
    for path, offset, size in reversed(sections):
        if taken := min(size, limit_bytes):
            kept.append(Section(path, offset + size - taken, taken))
            limit_bytes -= taken
    return kept[::-1]
