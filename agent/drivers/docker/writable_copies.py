"""Mount writable copies of read-only files, and find those that were written. All functions block.

The copies last as long as the allocation. They may hold secrets, so they are outside the task's directory.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from pathlib import Path
from typing import Any

from nomadpy.agent.alloc_dir.host_layout import is_noexec
from nomadpy.agent.drivers.base import DriverError, TaskConfig
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.models.nodes.stats import WrittenFile
from nomadpy.runtime.atomic_file import replace_file, sync_path

MAX_RETURNED_BYTES = 2 << 20


def bind_copies(binds: list[str], task: TaskConfig, targets: list[str]) -> list[str]:
    """Point the binds at copies, and return the paths of the new ones. Raises DriverError."""
    directory = Path(task.paths.alloc).parent / STATE_DIR / f"{task.task}.copies"
    positions, created = {bind.split(":")[1]: at for at, bind in enumerate(binds)}, []
    for target in targets:
        source, _, rest = (binds[positions[target]] if target in positions else "").partition(":")
        if not (source.startswith("/") and os.path.isfile(source)):
            raise DriverError(f"writable_copies: no regular file is mounted at {target}")
        copy = directory / hashlib.sha256(target.encode()).hexdigest()[:32]
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            if os.stat(source).st_mode & 0o111 and is_noexec(str(directory)):
                continue  # A copy of a script could not run.
            if not _origin_if_written(copy):
                _copy(source, copy, target)
                created.append(str(copy))
        except OSError as cause:
            raise DriverError(f"failed to copy {target}: {cause}", recoverable=True) from cause
        labels = {"z", "Z"}.intersection(rest.partition(":")[2].split(","))
        binds[positions[target]] = ",".join([f"{copy}:{target}:rw", *labels])
    return created


def written_files(alloc_root: str) -> list[WrittenFile]:
    """Return an allocation's changed copies, even after its tasks have exited. Raises OSError."""
    files, remaining = [], MAX_RETURNED_BYTES
    for record in sorted(Path(alloc_root, STATE_DIR).glob("*.copies/*.json")):
        if origin := _origin_if_written(copy := record.with_suffix("")):
            with copy.open("rb") as opened:
                content, status = opened.read(remaining + 1), copy.stat()
            file = WrittenFile(
                task=copy.parent.stem,
                path=origin["target"],
                content=content if len(content) <= remaining else None,
                user=status.st_uid,
                group=status.st_gid,
                mode=status.st_mode & 0o777,
            )
            remaining -= len(file.content or b"")
            files.append(file)
    return files


def _copy(source: str, copy: Path, target: str) -> None:
    """The record is written last, so that a partial copy is never mistaken for data."""
    record, status = copy.with_suffix(".json"), os.stat(source)
    record.unlink(missing_ok=True)
    copy.unlink(missing_ok=True)
    shutil.copy(source, copy)
    if os.geteuid() == 0:
        os.chown(copy, status.st_uid, status.st_gid)
    sync_path(copy)
    origin = {"target": target, "size": copy.stat().st_size, "digest": _digest(copy)}
    replace_file(record, json.dumps(origin).encode(), 0o600)


def _origin_if_written(copy: Path) -> dict[str, Any]:
    try:
        origin: dict[str, Any] = json.loads(copy.with_suffix(".json").read_bytes())
        is_same = copy.stat().st_size == origin["size"] and _digest(copy) == origin["digest"]
    except FileNotFoundError:
        return {}
    return {} if is_same else origin


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
