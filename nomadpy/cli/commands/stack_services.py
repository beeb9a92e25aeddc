"""The `stack` commands that find tasks by stack and service name."""

import heapq
import json
import os
import queue
import re
import threading
from collections.abc import Iterator
from functools import partial

import msgspec

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.views import view
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS, _connect
from nomadpy.cli.commands.importing import LOCKING, deploy_lock, named_stack
from nomadpy.cli.commands.job import logs as job_logs
from nomadpy.cli.commands.job import restart as job_restart
from nomadpy.cli.commands.job.logs import _Reading
from nomadpy.cli.commands.port_forward import forward
from nomadpy.cli.commands.stack_env import warn_of_pending
from nomadpy.cli.commands.volume_recovery import confirm_loss
from nomadpy.cli.core import task_output
from nomadpy.cli.core.command import CONFIRMED, DETACH, JSON, Call, command
from nomadpy.cli.core.flags import many, number, text
from nomadpy.cli.core.output import say, table
from nomadpy.cli.progress.stacks import follow_stack, with_stack_screen
from nomadpy.importers.model import slug
from nomadpy.jobspec.children import is_parent
from nomadpy.models.allocations.attach import EXEC_WITH, ExecSettings
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.workers import workers_of
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.addresses import web_port
from nomadpy.stacks.one_off import Service
from nomadpy.stacks.operations.copying import copy_files, require_container
from nomadpy.stacks.operations.scaling import scale_services
from nomadpy.stacks.operations.services import (
    find_service,
    list_services,
    matching_services,
    running_instances,
)
from nomadpy.stacks.operations.status import service_statuses

_BUFFERED_CHUNKS = 64
_INDEX = number("index", "Use this instance, counted from 0.", "n")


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
    "Run a command in the first running instance of a service, and exit with that command's exit code.\n\n"
    "Put flags before the service name. Everything after it is the command.",
    flags=(
        _INDEX,
        text("user", "Run as this user.", "user"),
        text("workdir", "Run in this directory.", "path"),
        many("env", "Set an environment variable. Can be repeated.", "name=value"),
        *_TERMINAL_FLAGS,
    ),
    operands=(3, None),
    flags_end_after=2,
    examples=("nomadpy stack exec shop db psql",),
)
def exec_(call: Call) -> int:
    """Run a command in a service's task."""
    service, options, words = (
        find_service(call.client, *call.operands[:2]),
        call.options,
        call.operands[2:],
    )
    alloc = running_instances(call.client, service, options.given.get("index"))[0]
    if options.given.keys() & {"user", "workdir", "env"}:
        require_container(service)
        env = [
            pair if "=" in pair else f"{pair}={os.environ.get(pair, '')}"
            for pair in options.many("env")
        ]
        settings = ExecSettings(options.text("user"), options.text("workdir"), env)
        words = [EXEC_WITH, msgspec.json.encode(settings).decode(), *words]
    query = {"task": service.task["Name"], "command": json.dumps(words)}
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
    "does not apply changes to files or variables; `up` and `stack redeploy` do.",
    operands=(0, None),
)
def restart(call: Call) -> int:
    """Restart services, and stop at the first failure."""
    for job, group, task in _chosen(call):
        say(one_line(f'Restarting service "{task["Name"]}"'))
        flags = ["-on-error=fail", "-group", group["Name"], "-task", task["Name"]]
        if status := job_restart.restart.run([*call.general_flags, *flags, "--", job["ID"]]):
            return status
    warn_of_pending(call, slug(named_stack(call)))
    return 0


@command(
    "stack scale [options] <stack> <service>=<count>...",
    "Change the number of instances of a stack's services. Deployments keep it until the count in the files changes.",
    flags=(DETACH, CONFIRMED, *LOCKING),
    operands=(2, None),
    examples=("nomadpy stack scale shop web=3",),
)
@with_stack_screen
def scale(call: Call) -> int:
    """Scale services."""
    pairs = [pair.partition("=")[::2] for pair in call.operands[1:]]
    if not all(re.fullmatch(r"[0-9]{1,9}", count) for _, count in pairs):
        raise UsageError("Expected SERVICE=COUNT, such as web=3")
    counts = {name: int(count) for name, count in pairs}
    with deploy_lock(call) as lock:
        scaled = scale_services(
            call.client, call.operand(), counts, lock, partial(confirm_loss, call)
        )
    if call.options.on("detach"):
        return 0
    return follow_stack(call, scaled, result_command="stack services")


@command(
    "stack cp [options] <stack> <source> <destination>",
    "Copy a file or directory into or out of a service's container, which needs no shell. Write the container's side as "
    "SERVICE:PATH. A source that ends in /. copies a directory's contents.\n\n"
    "Files go to every running instance, and belong to the container's user. They come from the first instance.",
    flags=(_INDEX,),
    operands=(3, 3),
    examples=("nomadpy stack cp shop db:/dumps/latest.sql .",),
)
def cp(call: Call) -> int:
    """Copy files."""
    stack, source, destination = call.operands
    copy_files(call.client, stack, source, destination, call.options.given.get("index"))
    return 0


@command(
    "stack open [options] [<stack>] [<service>] [[<local-port>:]<port>]",
    "Open a service in your browser through a forwarded port, until you press Ctrl-C. This needs no domain and no open port. "
    "The default is the first service with a host name, or else with a published HTTP port.",
    operands=(0, 3),
    examples=("nomadpy stack open shop", "nomadpy stack open shop admin 8080"),
)
def open_(call: Call) -> int:
    """Forward a port, and open it in the browser."""
    stack, name = named_stack(call), call.operand(1)
    chosen = [find_service(call.client, stack, name)] if name else list_services(call.client, stack)
    job_id, port = web_port([service.job for service in chosen])
    if not (job_id or name):
        raise CliError(
            f'No service of stack "{stack}" has a host name or a published HTTP port. Name a service and its port.'
        )
    return forward(call, job_id or chosen[0].job["ID"], call.operand(2) or port, browse=True)


def _chosen(call: Call) -> list[Service]:
    """Return the named services, or without names, those that can be running."""
    deployed = list_services(call.client, named_stack(call))
    named = [match for name in call.operands[1:] for match in matching_services(deployed, name)]
    standing = (service for service in deployed if _keeps_running(view(Job, service.job)))
    return named or [service for service in standing if service.job["Status"] != "dead"]


def _keeps_running(job: Job) -> bool:
    return not is_parent(job) or workers_of(job) is not None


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
