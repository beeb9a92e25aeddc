"""The `stack` commands that find tasks by stack and service name."""

from __future__ import annotations

import heapq
import json
import queue
import re
import threading
from collections.abc import Iterator

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS, _connect
from nomadpy.cli.commands.importing import named_stack
from nomadpy.cli.commands.job import commands as job_commands
from nomadpy.cli.commands.job import logs as job_logs
from nomadpy.cli.commands.job import restart as job_restart
from nomadpy.cli.commands.job.logs import _Reading
from nomadpy.cli.core import task_output
from nomadpy.cli.core.command import DETACH, JSON, Call, command
from nomadpy.cli.core.flags import UsageError, number
from nomadpy.cli.core.hints import format_command
from nomadpy.cli.core.output import say, table
from nomadpy.models.nodes.host_volume import index_of
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.one_off import Service, exclusive_mounts
from nomadpy.stacks.operations.services import (
    check_count,
    find_service,
    list_services,
    matching_services,
)
from nomadpy.stacks.operations.status import service_statuses
from nomadpy.stacks.requests import live_allocations

_BUFFERED_CHUNKS = 64


@command(
    "stack logs [options] [<stack>] [<service>...]",
    "Show the logs of a stack's services in time order. With -f, lines of different services appear "
    "as they arrive.\n\nExits with 2 if a node could not be reached, because logs may then be missing.",
    flags=tuple(flag for flag in job_logs.logs.flags if flag.name not in ("task", "alloc")),
    operands=(0, None),
    examples=("nomadpy stack logs shop", "nomadpy stack logs -f -since 5m shop web worker"),
)
def logs(call: Call) -> int:
    """Show a stack's logs."""
    if call.options.on("f") and call.options.text("until"):
        raise UsageError("-f and -until are mutually exclusive")
    services = list_services(call.client, named_stack(call))
    chosen = [match for name in call.operands[1:] for match in matching_services(services, name)]
    width = max(len(service.task["Name"]) for service in chosen or services)
    readings = []
    for job_id in dict.fromkeys(service.job["ID"] for service in chosen or services):
        requested, defined = (
            {service.task["Name"] for service in pool if service.job["ID"] == job_id}
            for pool in (chosen or services, services)
        )
        tasks = [""] if requested == defined else sorted(requested)
        readings += [_Reading(call, job_id, width, task) for task in tasks]
    streams = [reading.chunks() for reading in readings]
    task_output.write(_interleave(streams) if call.options.on("f") else _by_time(streams))
    return job_logs.INCOMPLETE if any(reading.unreachable for reading in readings) else 0


@command(
    "stack exec [options] <stack> <service> <command> [<args>...]",
    "Run a command in a running instance of a service, and exit with that command's exit code.\n\n"
    "Put flags before the service name. Everything after it is the command.",
    flags=(
        number("index", "The instance, counted from 0. Defaults to the first running one.", "n"),
        *_TERMINAL_FLAGS,
    ),
    operands=(3, None),
    flags_end_after=2,
    examples=("nomadpy stack exec shop db psql",),
)
def exec_(call: Call) -> int:
    """Run a command in a service's task."""
    job, group, task = find_service(call.client, *call.operands[:2])
    index = call.options.given.get("index")
    running = [
        alloc
        for alloc in live_allocations(call.client, job["Namespace"], job["ID"])
        if alloc["TaskGroup"] == group["Name"]
        and alloc["ClientStatus"] != "unknown"
        and (alloc["TaskStates"] or {}).get(task["Name"], {}).get("State") == "running"
        and index in (None, index_of(alloc["Name"]))
    ]
    if not running:
        flags = ["-read-only"] if exclusive_mounts(Service(job, group, task)) else []
        words = [*flags, *call.operands[:2], "COMMAND"]
        hint = format_command(call.client.settings, "stack run", words, namespace=job["Namespace"])
        raise CliError(
            f'Service "{call.operand(1)}" has no running instance'
            f"{'' if index is None else f' with index {index}'}. To use a new container, run: {hint}"
        )
    alloc = min(
        running,
        key=lambda row: (row["DesiredStatus"] != "run", index_of(row["Name"]), row["CreateIndex"]),
    )
    query = {"task": task["Name"], "command": json.dumps(call.operands[2:])}
    return _connect(call, f"/v1/client/allocation/{alloc['ID']}/exec", query)


@command(
    "stack services [options] [<stack>] [<service>...]",
    "List a stack's services with their release and health, and the last and next run of scheduled ones.",
    flags=(JSON,),
    examples=("nomadpy stack services shop",),
    operands=(0, None),
)
def services(call: Call) -> int:
    """List a stack's services."""
    rows = service_statuses(call.client, named_stack(call))
    if call.operands[1:]:
        job_ids = {service.job["ID"] for service in _chosen(call)}
        rows = [row for row in rows if row.job_id in job_ids]
    if not call.formatted(msgspec.to_builtins(rows)):
        say(
            table(
                "Service|Release|Health|Running",
                ((r.service, r.release, r.health, r.running) for r in rows),
            )
        )
        if details := [f"{row.service}: {line}" for row in rows for line in row.details]:
            say(f"\n{each_line(details)}")
    return 0


@command(
    "stack restart [options] [<stack>] [<service>...]",
    "Restart the running instances of some or all of a stack's services, one at a time. As in Docker Compose, this "
    "does not apply changes to files or variables; `up` does.",
    operands=(0, None),
)
def restart(call: Call) -> int:
    """Restart services, and stop at the first failure."""
    for job, group, task in _chosen(call):
        say(one_line(f'Restarting service "{task["Name"]}"'))
        flags = ["-on-error=fail", "-group", group["Name"], "-task", task["Name"]]
        if status := job_restart.restart.run([*call.general_flags, *flags, "--", job["ID"]]):
            return status
    return 0


@command(
    "stack scale [options] <stack> <service>=<count>...",
    "Change the number of instances of a stack's services, until the next `up`.",
    flags=(DETACH,),
    operands=(2, None),
    examples=("nomadpy stack scale shop web=3",),
)
def scale(call: Call) -> int:
    """Scale services."""
    pairs = [pair.partition("=")[::2] for pair in call.operands[1:]]
    if not all(re.fullmatch(r"[0-9]{1,9}", count) for _, count in pairs):
        raise UsageError("Expected SERVICE=COUNT, such as web=3")
    counts = [(find_service(call.client, call.operand(), name), count) for name, count in pairs]
    for service, count in counts:
        check_count(service, int(count))
    for (job, group, _), count in counts:
        flags = [*call.general_flags, f"-detach={call.options.on('detach')}"]
        if status := job_commands.scale.run([*flags, "--", job["ID"], group["Name"], count]):
            return status
    say("The next `up` returns to the count in the files, such as `deploy.replicas`.")
    return 0


def _chosen(call: Call) -> list[Service]:
    """Return the named services, or without names, those that can be running."""
    deployed = list_services(call.client, named_stack(call))
    named = [match for name in call.operands[1:] for match in matching_services(deployed, name)]
    return named or [s for s in deployed if s.job["Status"] != "dead" and not s.job["Periodic"]]


def _by_time(streams: list[Iterator[bytes]]) -> Iterator[bytes]:
    def lines(chunks: Iterator[bytes]) -> Iterator[bytes]:
        return (line + b"\n" for chunk in chunks for line in chunk.split(b"\n")[:-1])

    # Text and JSON lines both start with their time. A tilde marks an approximate one.
    yield from heapq.merge(*map(lines, streams), key=lambda line: line.removeprefix(b"~"))


def _interleave(streams: list[Iterator[bytes]]) -> Iterator[bytes]:
    arrived: queue.Queue[bytes | Exception | None] = queue.Queue(_BUFFERED_CHUNKS)

    def forward(chunks: Iterator[bytes]) -> None:
        try:
            for chunk in chunks:
                arrived.put(chunk)
        except Exception as error:  # noqa: BLE001 - raised in the main thread
            arrived.put(error)
        arrived.put(None)

    for stream in streams:
        threading.Thread(target=forward, args=(stream,), name="stack-logs", daemon=True).start()
    for _ in streams:
        while (item := arrived.get()) is not None:
            if isinstance(item, Exception):
                raise item
            yield item
