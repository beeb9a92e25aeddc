"""Mount writable copies of read-only files, and find those that were written. All functions block.

The copies last as long as the allocation. They may hold secrets, so they are outside the task's directory.
"""

import hashlib
import io
import os
import shutil
from pathlib import Path
from typing import BinaryIO

import msgspec

from nomadpy.agent.alloc_dir.host_layout import is_noexec
from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.allocations.written_file import (
    MAX_SAVED_BYTES,
    WrittenFile,
)
from nomadpy.runtime.files.atomic_file import replace_file, sync_path
from nomadpy.runtime.files.presence import exists

MAX_RETURNED_BYTES = 2 << 20


class Record(msgspec.Struct):
    """A copy's content when it was created or last saved. For version and problem, see WrittenFile."""

    target: str
    size: int
    digest: str
    version: int = 0
    problem: str = ""


class WritableCopy:
    """Its record is written last, so that a partial copy is never mistaken for data. Methods raise OSError."""

    def __init__(self, alloc_root: str | Path, task: str, target: str) -> None:
        self.task, self.target = task, target
        name = hashlib.sha256(target.encode()).hexdigest()[:32]
        self.path = Path(alloc_root, STATE_DIR, f"{task}.copies", name)
        self._record = self.path.with_suffix(".json")

    def record(self) -> Record | None:
        """Return None unless the copy is complete."""
        try:
            return msgspec.json.decode(self._record.read_bytes(), type=Record)
        except FileNotFoundError:
            return None

    def size(self) -> int:
        """Return its size in bytes."""
        return self.path.stat().st_size if exists(self.path) else 0

    def is_changed(self) -> bool:
        """Whether it has writes that are not saved."""
        record = self.record()
        return bool(record and (record.size != self.size() or record.digest != self._digest()))

    def read(self, max_bytes: int) -> WrittenFile:
        """Return its current state."""
        record = self.record() or Record("", 0, "")
        with self.path.open("rb") as opened:
            content, status = opened.read(max_bytes + 1), self.path.stat()
        is_large = status.st_size > MAX_SAVED_BYTES
        return WrittenFile(
            task=self.task,
            path=self.target,
            content=content if len(content) <= max_bytes else None,
            user=status.st_uid,
            group=status.st_gid,
            mode=status.st_mode & 0o777,
            version=record.version,
            problem=f"it exceeds {MAX_SAVED_BYTES >> 10} KiB" if is_large else record.problem,
        )

    def receive(self, file: WrittenFile) -> None:
        """Take the servers' version, unless the task has just written its own."""
        if not self.is_changed():
            self.fill(io.BytesIO(file.content or b""), file)

    def fill(self, source: BinaryIO, file: WrittenFile) -> None:
        """Write it in place, because a container may have it mounted. file: its owner, mode and version."""
        self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._record.unlink(missing_ok=True)
        sync_path(self.path.parent)
        with open(os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as opened:
            shutil.copyfileobj(source, opened)
            opened.truncate()
        if os.geteuid() == 0:
            os.chown(self.path, file.user, file.group)
        self.path.chmod(file.mode & 0o777)
        self._store(Record(self.target, self.size(), self._digest(), file.version))

    def take(self, other: WritableCopy) -> None:
        """Become a duplicate of a complete copy, including its unsaved writes."""
        if (record := other.record()) is not None:
            with other.path.open("rb") as source:
                self.fill(source, other.read(0))
            self._store(record)

    def delete(self) -> None:
        """Delete it, starting with its record."""
        self._record.unlink(missing_ok=True)
        self.path.unlink(missing_ok=True)

    def mark_saved(self, content: bytes, version: int) -> None:
        """Record what the servers have received."""
        self._store(Record(self.target, len(content), hashlib.sha256(content).hexdigest(), version))

    def mark_problem(self, problem: str) -> bool:
        """Record why it cannot be saved, and return whether that is new."""
        if (record := self.record()) is None or record.problem == problem:
            return False
        self._store(msgspec.structs.replace(record, problem=problem))
        return True

    def _store(self, record: Record) -> None:
        sync_path(self.path)
        replace_file(self._record, msgspec.json.encode(record), 0o600)

    def _digest(self) -> str:
        with self.path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()


def bind_copies(binds: list[str], task: TaskConfig, targets: list[str]) -> list[str]:
    """Point the binds at copies, and return the paths of the new ones. Raises DriverError."""
    root = Path(task.paths.alloc).parent
    positions, created = {bind.split(":")[1]: at for at, bind in enumerate(binds)}, []
    for target in targets:
        source, _, rest = (binds[positions[target]] if target in positions else "").partition(":")
        if not (source.startswith("/") and os.path.isfile(source)):
            raise DriverError(f"writable_copies: no regular file is mounted at {target}")
        copy = WritableCopy(root, task.task, target)
        try:
            status, record = os.stat(source), copy.record()
            if status.st_mode & 0o111 and is_noexec(str(root)):
                continue  # A copy of a script could not run.
            if not (record and (record.version or copy.is_changed())):
                original = WrittenFile(user=status.st_uid, group=status.st_gid, mode=status.st_mode)
                with open(source, "rb") as opened:
                    copy.fill(opened, original)
                created.append(str(copy.path))
        except OSError as cause:
            raise DriverError(f"failed to copy {target}: {cause}", recoverable=True) from cause
        labels = {"z", "Z"}.intersection(rest.partition(":")[2].split(","))
        binds[positions[target]] = ",".join([f"{copy.path}:{target}:rw", *labels])
    return created


def written_files(alloc_root: str) -> list[WrittenFile]:
    """Return an allocation's unsaved copies, even after its tasks have exited. Raises OSError."""
    files, remaining = [], MAX_RETURNED_BYTES
    for record in sorted(Path(alloc_root, STATE_DIR).glob("*.copies/*.json")):
        target = msgspec.json.decode(record.read_bytes(), type=Record).target
        if (copy := WritableCopy(alloc_root, record.parent.stem, target)).is_changed():
            files.append(file := copy.read(remaining))
            remaining -= len(file.content or b"")
    return files
