"""A run as a warm worker's function gets it."""

import contextlib
import dataclasses
import functools
import os
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path

from nomadpy.models.jobs.run_files import name_problem
from nomadpy.runtime.errors import ValidationError


@dataclasses.dataclass
class Work:
    """One run, as a worker's function gets it. Both directories are deleted when the run ends."""

    run_id: str
    meta: Mapping[str, str] = dataclasses.field(default_factory=dict)
    payload: bytes = b""
    wants_restart: bool = dataclasses.field(default=False, init=False)

    def restart_worker(self) -> None:
        """Have this worker restarted once its runs have finished, such as after an error that leaves it unusable."""
        self.wants_restart = True

    @functools.cached_property
    def input_dir(self) -> Path:
        """The directory with the run's input files."""
        return Path(tempfile.mkdtemp(prefix=f"{_prefix()}inputs-"))

    @functools.cached_property
    def output_dir(self) -> Path:
        """The directory whose files become the run's outputs."""
        return Path(tempfile.mkdtemp(prefix=f"{_prefix()}outputs-"))


def outputs_of(work: Work) -> dict[str, Path]:
    """Return the files that the function wrote, by name. Raises ValidationError for an entry that cannot be sent."""
    if "output_dir" not in vars(work):
        return {}
    outputs = {}
    for path in sorted(work.output_dir.rglob("*")):
        name = path.relative_to(work.output_dir).as_posix()
        if path.is_file():
            if problem := name_problem(name):
                raise ValidationError(f"The output {name!r} has an invalid name: {problem}.")
            outputs[name] = path
        elif path.is_symlink() or not path.is_dir():
            raise ValidationError(f"The output {name!r} is neither a file nor a link to one.")
    return outputs


def remove_files(work: Work, *names: str) -> None:
    """Delete the directories that the run used, or only the named ones."""
    for name in names or ("input_dir", "output_dir"):
        if directory := vars(work).pop(name, None):
            # The function may have moved or deleted it.
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(directory)


def remove_abandoned_files() -> None:
    """Delete the directories of this allocation's runs, which a process that was stopped or has crashed leaves behind."""
    for directory in Path(tempfile.gettempdir()).glob(f"{_prefix()}*"):
        shutil.rmtree(directory, ignore_errors=True)


def _prefix() -> str:
    """Workers without a container share the host's temporary directory."""
    return f"run-{os.environ.get('NOMAD_ALLOC_ID') or os.getpid()}-"
