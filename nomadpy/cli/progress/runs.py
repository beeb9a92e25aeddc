"""Show a run's transfers and progress, and then its result."""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Self

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.progress import Meter, ProgressEvent
from nomadpy.api_client.routes.runs import read_run
from nomadpy.api_client.run_files import downloads
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core import task_output
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import duration, say, section, show_event, table, warn
from nomadpy.cli.core.terminal import is_terminal, wants_color
from nomadpy.models.jobs.run import QUEUED, SUCCEEDED, TIMED_OUT, Run, RunInstance
from nomadpy.models.jobs.run_files import is_stdout_cut
from nomadpy.runtime.printable import one_line, size

TIMED_OUT_STATUS = 124
"""The exit code of timeout(1)."""
_QUEUED_POLL_S = 2.0
_RUNNING_POLL_S = 60.0
_MAX_ROWS = 20


class RunScreen(Meter):
    """A terminal gets live rows, and anything else gets a line for each change. With -json, only the result is printed."""

    def __init__(self, call: Call) -> None:
        """Raises CliError if -output is unusable, before any work has started."""
        self._call = call
        self._reader = RetryingReader(call.client, warn)
        self._last_status = ""
        self._directory = None
        if "output" in call.options.given:
            if not call.options.text("output"):
                raise UsageError("-output needs a directory")
            self._directory = Path(call.options.text("output"))
            downloads.check_directory(self._directory)
        self.waits = call.options.on("wait") or self._directory is not None
        self._board = None
        if is_terminal(sys.stdout) and not call.wants_data:
            from nomadpy.cli.progress.board import Board

            self._board = Board(color=wants_color(call.options, sys.stdout))
        call.client.listener = self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close_board()

    def __call__(self, event: ProgressEvent) -> None:
        """See Listener."""
        show_event(event)

    def advance(self, subject: str, text: str, fraction: float | None = None) -> None:
        """See Meter."""
        if self._board is not None:
            self._board.update(subject, text, "busy", fraction)

    def finish(self, subject: str, text: str, *, is_good: bool = True) -> None:
        """See Meter."""
        if self._board is not None:
            self._board.update(subject, text, "good" if is_good else "bad")
            self._board.close()
        else:
            self.say(one_line(f"{subject.capitalize()} {text}"))

    def say(self, text: str) -> None:
        """Print a line, unless stdout is reserved for data."""
        if not self._call.wants_data:
            say(text)

    def retry[T](self, attempt: Callable[[Client], T]) -> T:
        """Repeat an idempotent request through restarts and elections."""
        return self._reader.retry(lambda: attempt(self._call.client))

    def hint(self, command: str, run: Run, *flags: str) -> str:
        """Return a command line for this run."""
        return format_command(self._call.client.settings, command, [*flags, run.id])

    def follow(self, run: Run) -> int:
        """Wait and download if the flags ask for it, show what is known, and return the exit code."""
        flags = ["-wait"] if self._directory is None else ["-output", str(self._directory)]
        resume = self.hint("runs status", run, *flags)
        try:
            run = self.wait(run) if self.waits else run
            if not self._call.formatted(msgspec.to_builtins(run)):
                self._show(run, resume)
            if self._directory is not None:
                self._save(run, self._directory)
        except KeyboardInterrupt as cause:
            message = f"Interrupted. The run is not affected. To continue, run: {resume}"
            raise CliError(message, status=130) from cause
        except CliError as error:
            raise CliError(f"{error}\nTo continue, run: {resume}") from error
        if not self.waits:
            return 0
        problems = (task.stdout_problem for row in run.instances for task in row.tasks)
        if run.state == SUCCEEDED and any(map(is_stdout_cut, problems)):
            raise CliError(
                "The run succeeded, but part of its stdout was lost. Its outputs are complete."
            )
        return exit_code(run)

    def wait(self, run: Run) -> Run:
        """Return the run once it has finished."""
        while not run.finished:
            self.advance("run", status_of(run))
            wait_s = _QUEUED_POLL_S if run.state == QUEUED else _RUNNING_POLL_S
            run = self.retry(partial(read_run, run_id=run.id, wait_s=wait_s))
            if self._board is None and not run.finished and status_of(run) != self._last_status:
                self._last_status = status_of(run)
                self.say(f"Run is {self._last_status}")
        return run

    def _close_board(self) -> None:
        if self._board is not None:
            self._board.close()

    def _save(self, run: Run, directory: Path) -> None:
        paths = downloads.save_outputs(self.retry, run, directory, self)
        if paths:
            self.say("")
            self.finish("outputs", f"saved in {directory}")
        elif run.state == SUCCEEDED:
            warn("Warning: The run left no files in $NOMAD_OUTPUT_DIR.")

    def _show(self, run: Run, resume: str) -> None:
        if not run.finished:
            say(f"Run is {status_of(run)}\nTo wait for its result, run: {resume}")
            return
        elapsed = f" after {duration(run.finish_time - run.start_time)}" if run.start_time else ""
        self.finish("run", run.state.replace("_", " ") + elapsed, is_good=run.state == SUCCEEDED)
        if run.reason:
            say(one_line(f"Reason: {run.reason}"))
        if len(run.instances) > 1:
            failed_first = sorted(run.instances, key=lambda instance: instance.state == SUCCEEDED)
            rows = [(_label(row), row.state, row.exit_code, row.node_name) for row in failed_first]
            _show_rows("Instances", "Instance|State|Exit Code|Node", rows)
        for instance in run.instances:
            if len(run.instances) == 1 or instance.alloc_id == run.alloc_id:
                self._show_printed(run, instance)
        files = [
            (file.name, size(file.size), _label(row))
            for row in run.instances
            for file in row.outputs
        ]
        if files:
            _show_rows("Outputs", "Name|Size|Instance", files)
            if self._directory is None:
                say(f"To download them, run: {self.hint('runs status', run, '-output', 'out')}")
        notes = [(row, text) for row in run.instances for text in row.warnings]
        for row, text in [note for note in notes if note[1] not in run.reason][:_MAX_ROWS]:
            warn(one_line(f"Warning: {_label(row)}: {text}."))
        if run.withheld:
            say(f"This token cannot read: {', '.join(run.withheld)}")

    def _show_printed(self, run: Run, instance: RunInstance) -> None:
        for task in instance.tasks:
            source = ""
            flags = []
            if len(run.instances) > 1 or len(instance.tasks) > 1:
                source = f" of {task.task} in {_label(instance)}"
                flags = [
                    f"-group={instance.group}",
                    f"-index={instance.index}",
                    f"-task={task.task}",
                ]
            _show_text(f"Stdout{source}", task.stdout)
            if task.stdout_file:
                command = self.hint("runs stdout", run, *flags)
                say(
                    f"\nStdout{source} has {size(task.stdout_file.size)}. To print it, run: {command}"
                )
            if task.stdout_problem:
                warn(f"Warning: Stdout{source} is not exact: {task.stdout_problem}.")
            if instance.state != SUCCEEDED:
                _show_text(f"End of stderr{source}", task.stderr_tail)


def status_of(run: Run) -> str:
    """Describe an unfinished run."""
    position = f" at position {run.queue_position}" if run.queue_position else ""
    reason = f": {run.reason}" if run.reason else ""
    return one_line(run.state + position + reason)


def exit_code(run: Run) -> int:
    """Return the exit code for a finished run, which is 0 only if it succeeded."""
    if run.state == SUCCEEDED:
        return 0
    if run.state == TIMED_OUT:
        return TIMED_OUT_STATUS
    return run.exit_code if run.exit_code is not None and 0 < run.exit_code < 256 else 1


def _label(instance: RunInstance) -> str:
    return f"{instance.group}[{instance.index}]"


def _show_text(title: str, text: str) -> None:
    if text:
        say(f"\n{one_line(title)}")
        task_output.write([text.removesuffix("\n").encode() + b"\n"])


def _show_rows(title: str, header: str, rows: Sequence[Sequence[object]]) -> None:
    section(title, table(header, rows[:_MAX_ROWS]))
    if len(rows) > _MAX_ROWS:
        say(f"There are {len(rows) - _MAX_ROWS} more, which -json lists.")
