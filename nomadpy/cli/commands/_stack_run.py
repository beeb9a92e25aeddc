"""The `stack run` command, which runs a one-off command in a new container of a service."""

from __future__ import annotations

import json
import os
import shlex
import signal
import sys
from collections.abc import Iterator

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands._stack_services import find_service
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS, _connect
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, UsageError, many, text
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import now_ns, warn
from nomadpy.cli.progress.retrying_reads import SteadyReader
from nomadpy.cli.progress.task_failure import troubles
from nomadpy.models.allocations._attach import ATTACH_COMMAND
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import one_line
from nomadpy.stacks._one_off import Overrides, Service, exclusive_mounts, one_off_job
from nomadpy.stacks.apply import listed_jobs
from nomadpy.stacks.requests import Row, find

_STOP_WAIT_NS = 120_000_000_000
_LIVE = ("pending", "running", "unknown")
_QUIET_NS = 5 * 10**9
_PLACEMENT_NS = 15 * 10**9
_CLEANUP_NS = 30 * 10**9


@command(
    "stack run [options] <stack> <service> [<command>] [<args>...]",
    "Run a one-off command in a new container with a deployed service's image, environment, secrets, "
    "network and mounts, and exit with that command's exit code. The service does not have to be running.\n\n"
    "The container gets no traffic, and is removed when the command exits or you disconnect. "
    "Put flags before the service name. Everything after it is the command.",
    flags=(
        text("entrypoint", "Replace the entrypoint and the default command.", "command"),
        many(
            "env",
            "Set an environment variable, or copy yours if there is no value. Anyone who can read "
            "jobs can see it. Can be repeated.",
            "key=value",
        ),
        Flag("read-only", "Mount the service's volumes and host paths read-only."),
        Flag("share-volumes", "Mount the volumes writable even while the service is using them."),
        text("user", "Run the command as this user.", "user"),
        text("workdir", "Run the command in this directory.", "path"),
        *_TERMINAL_FLAGS,
    ),
    operands=(2, None),
    flags_end_after=2,
    examples=(
        "nomadpy stack run shop web ./manage.py migrate",
        "nomadpy stack run -read-only -entrypoint sh shop db",
    ),
)
def run(call: Call) -> int:
    """Run a one-off command. Only its own output goes to stdout."""
    client, overrides = call.client, _overrides(call)
    service = find_service(call)
    allocs = _group_allocations(client, service, service.job["ID"])
    job = one_off_job(service, overrides, SystemEntropy().uuid()[:8], allocs)
    if not overrides.read_only and not call.options.on("share-volumes"):
        _check_no_writer(call, service, allocs)
    if others := [task["Name"] for task in service.group["Tasks"] if task is not service.task]:
        warn(one_line(f"The other tasks of its group are not started: {', '.join(others)}"))
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        query = {"namespace": job["Namespace"]}
        client.put("/v1/jobs", {"Job": job}, query, doing="starting the command")
        alloc_id = _wait_until_ready(client, job)
        query |= {"task": service.task["Name"], "command": json.dumps(ATTACH_COMMAND)}
        return _connect(call, f"/v1/client/allocation/{alloc_id}/exec", query)
    finally:
        signal.signal(signal.SIGTERM, previous)
        # An interrupt can leave a response unread on the first connection.
        _remove(Client(client.settings), job, service.task["KillTimeout"])


def _overrides(call: Call) -> Overrides:
    options, env = call.options, {}
    if options.on("read-only") and options.on("share-volumes"):
        raise UsageError("-read-only and -share-volumes are mutually exclusive")
    for entry in options.many("env"):
        name, has_value, value = entry.partition("=")
        if not name or not (has_value or name in os.environ):
            raise UsageError(f'-env needs KEY=VALUE or a variable that is set, not "{name}"')
        env[name] = value if has_value else os.environ[name]
    try:
        entrypoint = shlex.split(options.text("entrypoint"))
    except ValueError as error:
        raise UsageError(f"Invalid -entrypoint: {error}") from error
    return Overrides(
        call.operands[2:],
        env,
        entrypoint if "entrypoint" in options.given else None,
        options.text("user"),
        options.text("workdir"),
        tty=bool(options.given.get("t", sys.stdin.isatty() and sys.stdout.isatty())),
        stdin=bool(options.given.get("i", True)),
        read_only=options.on("read-only"),
    )


def _group_allocations(client: Client, service: Service, job_id: str) -> list[Row]:
    allocs = find(client, f"/v1/job/{escaped(job_id)}/allocations", service.job["Namespace"])
    return [alloc for alloc in allocs or () if alloc["TaskGroup"] == service.group["Name"]]


def _check_no_writer(call: Call, service: Service, allocs: list[Row]) -> None:
    """Two database processes on one data directory corrupt it, and containers defeat their PID locks."""
    if not (mounts := exclusive_mounts(service)):
        return
    job_id, namespace = service.job["ID"], service.job["Namespace"]
    # A crashed service that is not dead will be restarted.
    is_active = service.job["Status"] != "dead" and service.group["Count"] > 0
    if not is_active and _are_stopping(allocs):
        warn(one_line(f'Waiting for job "{job_id}" to stop'))
        for latest, elapsed_ns in _watch(call.client, service.job):
            allocs = [alloc for alloc in latest if alloc["TaskGroup"] == service.group["Name"]]
            if not _are_stopping(allocs):
                break
            if elapsed_ns > _STOP_WAIT_NS:
                raise CliError(
                    one_line(
                        f'The command did not run: job "{job_id}" is still stopping. Retry once it has stopped.'
                    )
                )
    if (is_active and service.job["Type"] == "service") or any(
        alloc["ClientStatus"] in _LIVE for alloc in allocs
    ):
        writer = job_id
    else:
        children = (job for job in listed_jobs(call.client, namespace) if job["ParentID"] == job_id)
        writer = next((job["ID"] for job in children if job["Status"] != "dead"), "")
    if writer:
        stop = proposed(call.client.settings, "job stop", [writer], namespace=namespace)
        raise CliError(
            one_line(f'The command did not run: job "{writer}" can write to {", ".join(mounts)}.')
            + "\nAdd -read-only, or -share-volumes if two writers are safe (as for uploads, but not "
            f"for a database's files), or first run: {stop}"
        )


def _are_stopping(allocs: list[Row]) -> bool:
    return any(
        alloc["ClientStatus"] in _LIVE and alloc["DesiredStatus"] != "run" for alloc in allocs
    )


def _watch(client: Client, job: Row) -> Iterator[tuple[list[Row], int]]:
    """Yield the job's allocations and the elapsed nanoseconds, at least once a second."""
    index, start_ns = 0, now_ns()
    while True:
        query = {"namespace": job["Namespace"], "index": index or None, "wait": "1s"}
        path = f"/v1/job/{escaped(job['ID'])}/allocations"
        allocs, index = SteadyReader(client, warn).get_indexed(
            path, query, doing="waiting for the container"
        )
        yield allocs or [], now_ns() - start_ns


def _wait_until_ready(client: Client, job: Row) -> str:
    """Return the allocation's ID once its container waits for a session. Raises CliError."""
    reported = ""
    for allocs, elapsed_ns in _watch(client, job):
        for alloc in allocs:
            if any(task["State"] == "running" for task in (alloc["TaskStates"] or {}).values()):
                return str(alloc["ID"])
        if any(alloc["ClientStatus"] not in ("pending", "running") for alloc in allocs):
            reason = "; ".join(troubles(allocs)) or allocs[0]["ClientDescription"]
            break
        if elapsed_ns > _QUIET_NS:
            health = find(client, f"/v1/job/{escaped(job['ID'])}/health", job["Namespace"])
            reason = health["Reason"] if health else "its job was removed"
            if not allocs and elapsed_ns > _PLACEMENT_NS:
                break
            if reason and reason != reported:
                warn(one_line(f"Waiting for the container: {reason}"))
                reported = reason
    raise CliError(one_line(f"The command did not run: {reason or 'it was not scheduled in time'}"))


def _remove(client: Client, job: Row, kill_timeout_ns: int) -> None:
    """Wait for the container to release its volumes, then purge the job. A failure never hides the exit code."""
    path, query = f"/v1/job/{escaped(job['ID'])}", {"namespace": job["Namespace"]}
    try:
        if find(client, path, job["Namespace"]) is None:
            return
        client.delete(path, query, doing="stopping the command")
        for allocs, elapsed_ns in _watch(client, job):
            if not any(alloc["ClientStatus"] in _LIVE for alloc in allocs):
                break
            if elapsed_ns > kill_timeout_ns + _CLEANUP_NS:
                warn(f'The node has not confirmed that job "{job["ID"]}" stopped.')
                return
        client.delete(path, {**query, "purge": True}, doing="removing the command's job")
    except CliError as error:
        warn(f'{error}\nJob "{job["ID"]}" stops on its own, and is then garbage collected.')
