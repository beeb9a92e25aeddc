"""A run as a warm worker's function gets it."""

from __future__ import annotations

import dataclasses
import functools
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path


@dataclasses.dataclass
class Work:
    """One run, as a worker's function gets it. Both directories are deleted when the run ends."""

    run_id: str
    meta: Mapping[str, str] = dataclasses.field(default_factory=dict)
    payload: bytes = b""

    @functools.cached_property
    def input_dir(self) -> Path:
        """The directory with the run's input files."""
        return Path(tempfile.mkdtemp(prefix="run-inputs-"))

    @functools.cached_property
    def output_dir(self) -> Path:
        """The directory whose files become the run's outputs."""
        return Path(tempfile.mkdtemp(prefix="run-outputs-"))


def outputs_of(work: Work) -> dict[str, Path]:
    """Return the files that the function wrote, by name."""
    if "output_dir" not in vars(work):
        return {}
    paths = sorted(path for path in work.output_dir.rglob("*") if path.is_file())
    return {path.relative_to(work.output_dir).as_posix(): path for path in paths}


def remove_files(work: Work) -> None:
    """Delete the directories that the run used."""
    for name in ("input_dir", "output_dir"):
        if directory := vars(work).pop(name, None):
            shutil.rmtree(directory)
