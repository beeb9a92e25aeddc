"""Change files so that a power failure leaves either the old state or the new one. Functions raise OSError."""

from __future__ import annotations

import os
import shutil
from pathlib import Path


def write(path: Path, content: str | bytes) -> None:
    """Create or replace a file, keeping its permissions."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}.new")
    with temporary.open("wb") as file:
        if path.exists():
            shutil.copymode(path, temporary)
        file.write(content.encode() if isinstance(content, str) else content)
        file.flush()
        os.fsync(file.fileno())
    rename(temporary, path)


def rename(old: Path, new: Path) -> None:
    """Rename a file within its directory."""
    old.replace(new)
    _sync_parent(new)


def remove(path: Path) -> None:
    """Delete a file if it exists."""
    if os.path.lexists(path):
        path.unlink()
        _sync_parent(path)


def _sync_parent(path: Path) -> None:
    descriptor = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
