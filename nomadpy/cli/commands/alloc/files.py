"""The `alloc logs` and `alloc fs` commands, which stream task logs and files."""

import base64
import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.monitoring.task_failure import reason
from nomadpy.api_client.routes.instances import job_instances
from nomadpy.cli.commands.alloc.commands import TASK, one_task
from nomadpy.cli.commands.alloc.task_name import task_name
from nomadpy.cli.core import task_output
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import current_allocs, find_alloc, find_job
from nomadpy.cli.core.output import say, short, stamp_text, table, warn
from nomadpy.runtime.printable import one_line, size

_BYTES_PER_LINE = 120  # estimated line length, used to seek back for -n
_FOLLOW = (
    Flag("f", "Follow the output as it is written."),
    Flag("tail", "Start at the end of the file instead of the beginning."),
    number("n", "With -tail, the number of lines to show. Defaults to 10.", "lines"),
    number("c", "With -tail, the number of bytes to show.", "bytes"),
)
_JOB = text(
    "job", "Choose an allocation from this job instead of specifying an allocation ID.", "job-id"
)
_GROUP = text("group", "With a job, choose an allocation from this task group.", "group-name")


@command(
    "alloc logs [options] <allocation> [<task>]",
    "Show a task's stdout or stderr log. A job name selects the job's newest running allocation. "
    "For all of its allocations, use `nomadpy job logs`.\n\n"
    "In a Compose project's directory, `nomadpy logs [<service>...]` shows its services' logs instead. It takes the options of `nomadpy stack logs`.",
    flags=(
        *_FOLLOW,
        _JOB,
        _GROUP,
        Flag("stderr", "Show the stderr log."),
        Flag("stdout", "Show the stdout log. This is the default."),
        TASK,
        VERBOSE,
    ),
    operands=(0, 2),
    examples=("nomadpy alloc logs 5f3a9c1e", "nomadpy alloc logs -f -stderr web"),
)
def logs(call: Call) -> int:
    """Show a task's logs."""
    alloc, rest = chosen_alloc(call)
    if len(rest) > 1:
        raise UsageError("This command takes an allocation and an optional task")
    task = one_task(alloc, task_name(call, rest[0] if rest else ""))
    kind = "stderr" if call.options.on("stderr") else "stdout"
    query: dict[str, Any] = {"task": task, "type": kind}
    try:
        _show(
            call,
            f"/v1/client/fs/logs/{alloc['ID']}",
            query,
            "reading logs",
            is_finished=lambda: _has_ended(call.client, alloc["ID"], task),
        )
    except ApiError as error:
        cause = reason((alloc.get("TaskStates") or {}).get(task) or {})
        if not cause:
            raise
        raise CliError(f'Task "{task}" has no logs because it did not start: {cause}') from error
    return 0


@command(
    "alloc fs [options] <allocation> [<path>]",
    "List a directory or print a file in an allocation.",
    flags=(
        *_FOLLOW,
        Flag("H", "Ignored. Sizes are always human-readable."),
        _JOB,
        _GROUP,
        Flag("stat", "Show the file's metadata instead of its contents."),
        VERBOSE,
    ),
    operands=(0, 2),
    examples=("nomadpy alloc fs 5f3a9c1e alloc/logs",),
)
def fs(call: Call) -> int:
    """Browse an allocation's files."""
    alloc, rest = chosen_alloc(call)
    if len(rest) > 1:
        raise UsageError("This command takes an allocation and an optional path")
    path = rest[0] if rest else "/"
    identity = alloc["ID"]
    file_info = call.client.get(
        f"/v1/client/fs/stat/{identity}", {"path": path}, doing="reading the file"
    )
    if call.options.on("stat"):
        say(_files([file_info]))
    elif file_info["IsDir"]:
        rows = call.client.get(
            f"/v1/client/fs/ls/{identity}", {"path": path}, doing="listing files"
        )
        say(_files(rows))
    else:
        _show(call, f"/v1/client/fs/stream/{identity}", {"path": path}, "reading the file")
    return 0


def chosen_alloc(call: Call) -> tuple[dict[str, Any], list[str]]:
    """Return the selected allocation and the remaining operands. With -job, pick the newest running allocation."""
    name = call.options.text("job")
    if not name:
        if not call.operands:
            raise UsageError("Specify an allocation ID or a job name")
        alloc = find_alloc(call.client, call.operand(), lambda rows: _one_per_group(call, rows))
        if call.operand() == alloc.get("JobID"):
            warn(one_line(f"Using allocation {short(alloc['ID'])} ({alloc['Name']})"))
        return alloc, call.operands[1:]
    stub = find_job(call.client, name)
    rows = job_instances(call.client, stub["ID"], stub["Namespace"])
    group = call.options.text("group")
    fit = [r for r in rows if not group or r["TaskGroup"] == group]
    if not fit:
        raise CliError(
            f'Job "{stub["ID"]}" has no allocations' + (f' in group "{group}"' if group else "")
        )
    best = max(fit, key=_preference)
    alloc = call.client.get(f"/v1/allocation/{best['ID']}", doing="querying allocation")
    return alloc, call.operands


def _one_per_group(call: Call, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """A group's allocations are interchangeable, but the user has to choose between groups."""
    group, task = call.options.text("group"), call.options.text("task")
    if group and group not in (groups := sorted({row["TaskGroup"] for row in rows})):
        raise CliError(f'Group "{group}" has no allocations. Specify one of: {", ".join(groups)}')
    rows = [row for row in rows if group in ("", row["TaskGroup"])]
    rows = [row for row in rows if task in (row.get("TaskStates") or ())] or rows
    return list(
        {row["TaskGroup"]: row for row in sorted(current_allocs(rows), key=_preference)}.values()
    )


def _preference(alloc: dict[str, Any]) -> tuple[bool, int]:
    return alloc["ClientStatus"] == "running", alloc["CreateIndex"]


def frames(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield each frame's data (empty for heartbeats). Raises CliError if the stream carries error text instead."""
    decoder = json.JSONDecoder()
    pending = ""
    for chunk in chunks:
        pending += chunk.decode("utf-8", "replace")
        while pending:
            try:
                frame, end = decoder.raw_decode(pending)
            except ValueError:
                if not pending.startswith("{"):
                    raise CliError(f"Error reading the stream: {pending.strip()}") from None
                break
            pending = pending[end:].lstrip()
            if not frame or frame.get("Data"):
                yield base64.b64decode(frame.get("Data", ""))
            if event := frame.get("FileEvent"):
                warn(f"[{event}]")
    if pending.strip():
        raise CliError(f"Error reading the stream: incomplete frame: {pending[:80]}")


def _has_ended(client: Client, alloc_id: str, task: str) -> bool:
    """Return whether a task has finished writing. Assume it has not if the query fails."""
    try:
        alloc = client.get(f"/v1/allocation/{alloc_id}", doing="querying allocation")
    except CliError:
        return False
    return bool(((alloc.get("TaskStates") or {}).get(task) or {}).get("State") == "dead")


def _show(
    call: Call,
    path: str,
    query: dict[str, Any],
    doing: str,
    *,
    is_finished: Callable[[], bool] = lambda: False,
) -> None:
    """Print a stream, or only its last lines if requested."""
    options = call.options
    lines, count = options.number("n"), options.number("c")
    tail = options.on("tail") or lines is not None or count is not None
    query |= {"follow": options.on("f"), "origin": "end" if tail else "start", "offset": 0}
    if tail:
        lines = 10 if lines is None and count is None else lines
        query["offset"] = count if lines is None else lines * _BYTES_PER_LINE
    chunks = _read(call.client, path, query, doing, is_finished)
    task_output.write(_begin_with_last_lines(chunks, lines if tail else None))


def _read(
    client: Client, path: str, query: dict[str, Any], doing: str, is_finished: Callable[[], bool]
) -> Iterator[bytes]:
    """Yield data as it arrives. A followed stream stops two heartbeats after its source finishes."""
    finished = False
    with client.stream(path, query, doing=doing) as chunks:
        for data in frames(chunks):
            if data:
                finished = False
                yield data
            elif finished:
                return
            elif query["follow"]:
                finished = is_finished()


def _begin_with_last_lines(parts: Iterator[bytes], lines: int | None) -> Iterator[bytes]:
    """Yield the last lines of the existing content, then all new content."""
    first = next(parts, b"")
    if lines is not None:
        kept = first.splitlines(keepends=True)[-lines:] if lines else []
        first = b"".join(kept)
    yield first
    yield from parts


def _files(rows: list[dict[str, Any]]) -> str:
    return table(
        "Mode|Size|Modified Time|Name",
        [
            [
                row["FileMode"],
                size(row["Size"]),
                stamp_text(row["ModTime"]),
                row["Name"] + ("/" if row["IsDir"] else ""),
            ]
            for row in rows
        ],
    )
