"""Download a run's files and verify them. Their names come from a task, so none may lead outside the chosen directory."""

import contextlib
import hashlib
import io
import os
import unicodedata
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from nomadpy.api_client.client import Client, Query
from nomadpy.api_client.errors import ApiError, CliError, LocalFileError, UsageError
from nomadpy.api_client.progress import Meter
from nomadpy.api_client.routes.runs import run_path
from nomadpy.models.jobs.run import Run, RunInstance, RunTask
from nomadpy.models.jobs.run_files import RunFile, name_problem
from nomadpy.models.jobs.run_outputs import subdirectories
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.printable import size

SILENCE_S = 60.0

Retry = Callable[[Callable[[Client], None]], None]
"""Calls its argument with a client, and again after each temporary error."""


class _Download:
    """One file. Each attempt continues where the previous one stopped."""

    def __init__(self, path: str, query: Query, file: RunFile, target: BinaryIO) -> None:
        self.on_progress: Callable[[int], None] = lambda _: None
        self._path = path
        self._query = query
        self._file = file
        self._target = target
        self._hash = hashlib.sha256()
        self._offset = 0

    def attempt(self, client: Client) -> None:
        file = self._file
        query = self._query | {"offset": self._offset or None}
        doing = f"downloading {file.name}"
        with client.stream(self._path, query, doing=doing, timeout_s=SILENCE_S) as chunks:
            for chunk in chunks:
                with _writing(file.name):
                    self._target.write(chunk)
                self._hash.update(chunk)
                self._offset += len(chunk)
                if self._offset > file.size:
                    break
                self.on_progress(self._offset)
        if self._offset < file.size:
            raise CliError(f"Error {doing}: the transfer was cut off.", unreachable=True)
        if f"sha256:{self._hash.hexdigest()}" != file.digest:
            # The node has removed its damaged copy, so the next attempt gets the other one.
            self._target.seek(0)
            self._target.truncate()
            self._hash = hashlib.sha256()
            self._offset = 0
            raise CliError(f"Error {doing}: its checksum is wrong.", unreachable=True)


def require_readable(run: Run, field: str) -> None:
    """Raise CliError unless a run has finished, and includes `Outputs` or `Stdout`."""
    doing = f"reading the {field.lower()}"
    if field in run.withheld or "Instances" in run.withheld:
        capability = "read-fs" if field == "Outputs" else "read-logs"
        raise ApiError(403, f"the token needs read-job and {capability}", doing)
    if not run.finished:
        raise ApiError(409, f"run {run.id} is still {run.state}; wait for it first", doing)


def select_task(
    run: Run, *, index: int | None = None, group: str = "", task: str = ""
) -> tuple[RunInstance, RunTask]:
    """Return the one task that matches. Raises CliError."""
    require_readable(run, "Stdout")
    matches = [
        (instance, candidate)
        for instance in _instances(run, index, group)
        for candidate in instance.tasks
        if task in ("", candidate.task)
    ]
    if not matches:
        raise ApiError(404, f"run {run.id} has no such task", "reading the stdout")
    if len(matches) > 1:
        raise UsageError(
            f"Run {run.id} has {len(matches)} tasks. Select one by index, group or task."
        )
    return matches[0]


def read_stdout(retry: Retry, run: Run, instance: RunInstance, task: RunTask) -> bytes:
    """Return a task's stdout. The caller reports its `stdout_problem`."""
    if task.stdout_file is None:
        return task.stdout.encode()
    data = io.BytesIO()
    query = {"alloc": instance.alloc_id, "task": task.task}
    retry(_Download(f"{run_path(run.id)}/stdout", query, task.stdout_file, data).attempt)
    return data.getvalue()


def read_output(retry: Retry, run: Run, name: str, *, index: int | None, group: str) -> bytes:
    """Return the contents of one output. Raises CliError."""
    require_readable(run, "Outputs")
    matches = [
        (instance, file)
        for instance in _instances(run, index, group)
        for file in instance.outputs
        if file.name == name
    ]
    if not matches:
        raise ApiError(404, f"run {run.id} has no output {name!r}", "reading the output")
    if len(matches) > 1:
        raise UsageError(f"{len(matches)} instances wrote {name!r}. Select one by index or group.")
    data = io.BytesIO()
    retry(_output_download(run, *matches[0], data).attempt)
    return data.getvalue()


def check_directory(directory: Path) -> None:
    """Raise LocalFileError unless outputs could be saved there. Creates nothing."""
    existing = next(
        path for path in (directory, *directory.absolute().parents) if os.path.lexists(path)
    )
    if not (existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)):
        raise LocalFileError(
            f"Cannot save outputs in {directory}: {existing} is not a writable directory."
        )


def save_outputs(retry: Retry, run: Run, directory: Path, meter: Meter) -> list[Path]:
    """Save every output, replacing files of the same name. A file appears only once it is verified. Raises CliError."""
    require_readable(run, "Outputs")
    total = sum(file.size for instance in run.instances for file in instance.outputs)
    saved: dict[str, Path] = {}
    paths = []
    saved_bytes = 0

    def show(offset: int) -> None:
        done = saved_bytes + offset
        meter.advance("outputs", f"received {size(done)} of {size(total)}", done / total)

    for instance, prefix in zip(run.instances, map(Path, subdirectories(run)), strict=True):
        for file in instance.outputs:
            with _writing(directory / prefix / file.name):
                path = _inside(directory, prefix, file.name)
                twin = saved.setdefault(unicodedata.normalize("NFC", str(path)).casefold(), path)
                if twin is not path and exists(path) and path.samefile(twin):
                    raise LocalFileError(
                        f"Cannot save {path}: this file system treats it as {twin}."
                    )
                with _replacing(path) as target:
                    download = _output_download(run, instance, file, target)
                    download.on_progress = show
                    retry(download.attempt)
            paths.append(path)
            saved_bytes += file.size
    return paths


def _instances(run: Run, index: int | None, group: str) -> list[RunInstance]:
    return [
        instance
        for instance in run.instances
        if index in (None, instance.index) and group in ("", instance.group)
    ]


def _output_download(run: Run, instance: RunInstance, file: RunFile, target: BinaryIO) -> _Download:
    query = {"alloc": instance.alloc_id, "name": file.name}
    return _Download(f"{run_path(run.id)}/output", query, file, target)


def _inside(directory: Path, prefix: Path, name: str) -> Path:
    """Create the parents of an output, and return its path."""
    if problem := name_problem(name):
        raise LocalFileError(f"Cannot save the output {name!r}: {problem}.")
    path = directory / prefix / name
    if not path.parent.resolve().is_relative_to(directory.resolve()):
        raise LocalFileError(f"Cannot save {path}: a link leads outside {directory}.")
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


@contextlib.contextmanager
def _replacing(path: Path) -> Iterator[BinaryIO]:
    partial = path.with_name(f".{SystemEntropy().uuid()}.part")
    try:
        with partial.open("xb") as file:
            yield file
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


@contextlib.contextmanager
def _writing(path: Path | str) -> Iterator[None]:
    try:
        yield
    except OSError as cause:
        raise LocalFileError(f"Cannot write {path}: {cause.strerror}") from cause
