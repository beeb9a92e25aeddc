"""The `job logs` command, which prints the merged logs of all of a job's allocations."""

import sys
import threading
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.cli.core import task_output
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import find_job
from nomadpy.cli.core.output import warn
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND

INCOMPLETE = 2
_FILTERS = ("alloc", "node", "grep", "since", "until")
_MAX_NAMED_NODES = 10
_TAIL_LINES = 10
_STARTUP_NS = 10 * SECOND
_POLL_S = 0.25
_LOG_LINE = b'{"Time":'


class _Line(msgspec.Struct, rename="pascal"):
    time: str
    job_id: str = msgspec.field(name="JobID")
    alloc_id: str = msgspec.field(name="AllocID")
    task: str
    node_name: str
    stream: str
    message: str
    approximate: bool = False


_decode_line = msgspec.json.Decoder(_Line).decode


@command(
    "job logs [options] <job>",
    "Show the stdout and stderr of all of a job's allocations in time order. This includes finished and "
    "garbage-collected allocations, the children of periodic and parameterized jobs, and purged jobs. "
    "For 10 seconds after a job is submitted, it waits for the first line."
    "\n\nExits with 2 if a node could not be reached, because logs may then be missing.",
    flags=(
        Flag("f", "Keep printing new lines, including those of new allocations."),
        text(
            "since",
            "Show lines from this time on: a duration such as 90m or 2d, or a time such as "
            "2026-01-31T22:00. Times without a zone are UTC.",
            "time",
        ),
        text("until", "Show lines up to this time, in the same formats as -since.", "time"),
        text("grep", "Show lines that match this regular expression (RE2 syntax).", "pattern"),
        number(
            "n",
            "Start with the job's last matching lines. With -grep, add -since to search less.",
            "lines",
        ),
        Flag("tail", "The same as -n 10, unless -n is set."),
        Flag("stderr", "Show only stderr."),
        Flag("stdout", "Show only stdout."),
        text("task", "Show only this task.", "name"),
        text("alloc", "Show only the allocation with this ID or ID prefix.", "id"),
        text("node", "Query only the node with this name or ID prefix.", "node"),
        Flag("json", "Print one JSON object per line."),
        VERBOSE,
    ),
    operands=(1, 1),
    examples=(
        "nomadpy job logs -f -since 5m web",
        "nomadpy job logs -n 20 -stderr web",
        "nomadpy job logs -since 12h -grep '(?i)error' backup",
    ),
)
def logs(call: Call) -> int:
    """Show a job's logs."""
    if call.options.on("f") and call.options.text("until"):
        raise UsageError("-f and -until are mutually exclusive")
    reading = _print_logs(call, call.operand())
    if reading.is_unknown:
        # The exact ID goes first, because the servers no longer list a purged job.
        if reading.unreachable:
            raise CliError(
                f'No logs of job "{call.operand()}" were found on the reachable nodes.',
                status=INCOMPLETE,
            )
        reading = _print_logs(call, find_job(call.client, call.operand())["ID"])
    return INCOMPLETE if reading.unreachable else 0


def _print_logs(call: Call, job_id: str) -> _Reading:
    """Print the logs, after a short wait for the first line of a job that was just submitted."""
    may_retry = True
    while True:
        reading = _Reading(call, job_id, may_retry=may_retry)
        reading.print()
        if not reading.needs_retry:
            return reading
        # The job may have finished since that request, so a last one follows in any case.
        may_retry = _is_starting(call.client, job_id)
        if may_retry:
            threading.Event().wait(_POLL_S)


def _is_starting(client: Client, job_id: str) -> bool:
    try:
        job = client.get(f"/v1/job/{escaped(job_id)}", doing="querying the job")
    except ApiError:
        return False  # It was purged, or the token can read only its logs.
    age_ns = SystemClock().now_ns() - job["SubmitTime"]
    return bool(job["Status"] != "dead" and abs(age_ns) < _STARTUP_NS)


class _Reading:
    """One request and its output."""

    def __init__(
        self,
        call: Call,
        job_id: str,
        task_width: int = 0,
        task: str = "",
        *,
        may_retry: bool = False,
    ) -> None:
        """With `may_retry`, a job without logs sets `needs_retry` instead of printing that."""
        self._may_retry, self.needs_retry = may_retry, False
        self._task = task or call.options.text("task")
        self._call = call
        self._job_id = job_id
        self._follow = call.options.on("f")
        self._is_terminal = sys.stdout.isatty()
        self._lines = 0
        self._task_width = task_width
        self._summary: dict[str, Any] | None = None
        self._reported = 0
        self._streams = [name for name in ("stdout", "stderr") if call.options.on(name)]
        count = call.options.given.get("n", _TAIL_LINES if call.options.on("tail") else None)
        if count is not None and count < 0:
            raise UsageError(f"-n must be 0 or more, not {count}")
        # Holds the existing lines until the summary marks their end.
        self._tail: deque[bytes] | None = None if count is None else deque(maxlen=count)
        self.unreachable: list[dict[str, str]] = []

    @property
    def is_unknown(self) -> bool:
        """Whether neither the servers nor any node know the job."""
        summary = self._summary
        return summary is not None and not summary["JobExists"] and not summary["Allocations"]

    def print(self) -> None:
        """Print the logs. Raises CliError if the stream ends early."""
        task_output.write(self.chunks())

    def chunks(self) -> Iterator[bytes]:
        """Yield whole formatted lines. Raises CliError if the stream ends early."""
        yield from self._read()
        if self._summary is None or (self._follow and not self.is_unknown):
            self._report_unreachable()
            raise CliError(
                "Error reading logs: the agent closed the connection.\n"
                "Run the command again, with -since to continue from the last line."
            )

    def _read(self) -> Iterator[bytes]:
        # In a generator, so that a closed stdout is not mistaken for a broken connection.
        options = self._call.options
        query: dict[str, Any] = {name: options.text(name) or None for name in _FILTERS}
        query |= {"job": self._job_id, "task": self._task or None, "follow": self._follow or None}
        if self._tail is not None:
            query["tail"] = self._tail.maxlen or 1
        # Several readings can run in threads, and a client is not thread-safe.
        client = Client(self._call.client.settings, listener=self._call.client.listener)
        with client.stream("/v1/jobs/logs", query, doing="reading logs") as chunks:
            yield from self._output(chunks)

    def _output(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        unfinished = b""
        for chunk in chunks:
            *records, unfinished = (unfinished + chunk).split(b"\n")
            lines: list[bytes] = []
            for record in records:
                if record.startswith(_LOG_LINE):
                    if not self._streams or _decode_line(record).stream in self._streams:
                        self._lines += 1
                        (lines if self._tail is None else self._tail).append(record)
                    continue
                notice = msgspec.json.decode(record)
                if self._tail is not None and "Summary" in notice:
                    lines, self._tail = list(self._tail), None
                yield b"".join(map(self._format, lines))
                lines = []
                self._notice(notice)
                if self.is_unknown:
                    return
            yield b"".join(map(self._format, lines))

    def _format(self, record: bytes) -> bytes:
        if self._call.options.on("json"):
            return record + b"\n"
        line = _decode_line(record)
        task = one_line(line.task)
        self._task_width = max(self._task_width, len(task))
        source = f"{line.alloc_id[:8]} {task:<{self._task_width}}"
        if self._call.options.on("verbose"):
            source = one_line(f"{line.node_name} {line.job_id} {line.alloc_id} {task}")
        time = f"{'~' if line.approximate else ''}{line.time[:23]}Z"
        labels, message = f"{time} {source} {line.stream}  ", line.message
        if self._is_terminal:
            # No output of a task may appear without its labels, or color those of the next line.
            reset = "\x1b[0m" if "\x1b" in message else ""
            message = message.strip("\r").replace("\r", f"{reset}\n{labels}") + reset
        return f"{labels}{message}\n".encode()

    def _notice(self, notice: dict[str, Any]) -> None:
        if "Error" in notice:
            raise CliError(f"Error reading logs: {notice['Error']}")
        if "Warning" in notice:
            warn(f"Warning: {one_line(notice['Warning'])}")
        if "Unreachable" in notice:
            self.unreachable.append(notice["Unreachable"])
        if "Summary" in notice:
            self._summary = notice["Summary"]
            self._explain_empty(notice["Summary"])
        # Printed after the existing logs, where it cannot scroll out of sight.
        if self._summary is not None:
            self._report_unreachable()

    def _explain_empty(self, summary: dict[str, Any]) -> None:
        if self._lines or self.is_unknown:
            return
        options, tasks = self._call.options, summary["Tasks"]
        task = self._task
        if task and tasks and task not in tasks and not self.unreachable:
            raise CliError(
                f'Job "{self._job_id}" has no logs for task "{task}". Its tasks are: {", ".join(tasks)}'
            )
        if self._follow:
            warn(f'Waiting for output from job "{self._job_id}".')
        elif (self._streams or any(map(options.text, _FILTERS))) and summary["Allocations"]:
            warn(f'No log lines of job "{self._job_id}" match.')
        elif self._may_retry and not self.unreachable:
            self.needs_retry = True
        else:
            warn(f'Job "{self._job_id}" has no logs.')

    def _report_unreachable(self) -> None:
        new, self._reported = self.unreachable[self._reported :], len(self.unreachable)
        listed = [node for node in new if node["NodeID"]][:_MAX_NAMED_NODES]
        for node in listed:
            warn(
                one_line(
                    f"Warning: logs on node {node['NodeName']} ({node['NodeID'][:8]}) may be "
                    f"missing: {node['Reason']}"
                )
            )
        if others := len(new) - len(listed):
            nodes = f"{others} {'other ' if listed else ''}node{'s' if others > 1 else ''}"
            warn(f"Warning: logs may be missing: {nodes} could not be reached")
