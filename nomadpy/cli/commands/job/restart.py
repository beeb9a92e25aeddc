"""The `job restart` command, which restarts or reschedules a job's allocations in batches."""

import re
import threading
from collections.abc import Callable
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.alloc_checks import (
    read_services,
    wait_for_checks,
    watched_services,
)
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.instances import instance_job_id
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import agreed, duration, say, short, stamp, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models.allocations.serving import is_unready
from nomadpy.models.jobs.job import Job
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.printable import one_line

Row = dict[str, Any]
_WAIT = "10s"


@command(
    "job restart [options] <job>",
    "Restart a job's running tasks in place, one allocation at a time by default. "
    "Unhealthy allocations go first, and each batch must be running and pass its health checks before the next one starts.\n\n"
    "The exit code is 0 if all allocations were restarted, and 1 on error.",
    flags=(
        Flag("all-tasks", "Also restart tasks that have exited, in lifecycle order."),
        text(
            "batch-size",
            "The number of allocations per batch, or a percentage such as 50%. Defaults to 1.",
            "n|n%",
        ),
        text(
            "batch-wait",
            "The time to wait between batches, or `ask` to prompt before each one. Defaults to 0.",
            "duration|ask",
        ),
        many("group", "Restart only allocations in this group. Can be repeated.", "group"),
        Flag("no-shutdown-delay", "With -reschedule, skip the shutdown delays."),
        text(
            "on-error",
            "What to do when a batch has an error: `ask` (the default) or `fail`.",
            "ask|fail",
        ),
        Flag("reschedule", "Stop and replace the allocations instead of restarting them in place."),
        many("task", "Restart only this task. Can be repeated.", "task"),
        VERBOSE,
        Flag(
            "yes",
            "Skip all prompts. The restart continues after errors unless you set -on-error=fail.",
        ),
    ),
    operands=(1, 1),
    examples=("nomadpy job restart -batch-size 2 -batch-wait 30s web",),
)
def restart(call: Call) -> int:
    """Restart a job's allocations."""
    _check(call)
    wait_s = _seconds(call.options.text("batch-wait") or "0")
    stub = find_job(call.client, call.operand())
    confirmed = stub["ID"] == call.operand() or call.options.on("yes")
    if not confirmed and not agreed(f'Are you sure you want to restart job "{stub["ID"]}"?'):
        say("Cancelling job restart")
        return 0
    if stub["Type"] == "sysbatch" and call.options.on("reschedule"):
        raise CliError(
            "Allocations of sysbatch jobs cannot be rescheduled. Omit -reschedule to restart them in place."
        )
    if stub.get("ParameterizedJob"):
        stub |= {"ID": instance_job_id(call.client, stub["ID"], stub["Namespace"])}
    job = call.client.get(
        f"/v1/job/{escaped(stub['ID'])}", in_namespace(stub), doing="querying job"
    )
    checked = {group.name for group in view(Job, job).task_groups or () if watched_services(group)}
    rows = _select_allocs(call, stub, job)
    rows.sort(key=lambda row: (row["TaskGroup"], _is_serving(call, row, checked)))
    if not rows:
        say("No allocations to restart")
        return 0
    size = _batch_size(call.options.text("batch-size") or "1", len(rows))
    _headline(
        "Restarting 1 allocation" if len(rows) == 1 else f"Restarting {len(rows)} allocations"
    )
    failed = 0
    for begin in range(0, len(rows), size):
        if begin:
            wait_s = _pause(wait_s)
        try:
            _batch(call, stub, rows[begin : begin + size], checked)
        except KeyboardInterrupt as cause:
            raise CliError(
                f"Restart interrupted: {begin} of {len(rows)} allocations were restarted, and the next "
                f"{size} may have been. The rest are still running.",
                status=130,
            ) from cause
        except CliError as error:
            failed += 1
            warn(str(error))
            if not _should_continue(call, last=begin + size >= len(rows)):
                raise CliError(
                    "Restart stopped. The remaining allocations are still running."
                ) from error
    _headline("Finished job restart")
    return 1 if failed else 0


def _check(call: Call) -> None:
    options = call.options
    if options.many("task") and (options.on("all-tasks") or options.on("reschedule")):
        raise UsageError("-task cannot be used with -all-tasks or -reschedule")
    if options.text("on-error") not in ("", "ask", "fail"):
        raise UsageError(f'-on-error must be ask or fail, not "{options.text("on-error")}"')
    _batch_size(options.text("batch-size") or "1", 1)


def _batch_size(text: str, count: int) -> int:
    """Parse a number, or a percentage of `count` rounded up. Raises UsageError."""
    number = re.fullmatch(r"(\d{1,9})(%?)", text)
    if number is None or not int(number[1]):
        raise UsageError(f'-batch-size must be a positive number or a percentage, not "{text}"')
    return -(-count * int(number[1]) // 100) if number[2] else int(number[1])


def _seconds(text: str) -> float | None:
    """Parse a duration into seconds, or None for `ask`. Raises UsageError."""
    if text == "ask":
        return None
    wait_ns = duration_or_none(text)
    if wait_ns is None or wait_ns < 0:
        raise UsageError(f'-batch-wait must be ask or a duration such as 10s, not "{text}"')
    return wait_ns / 1e9


def _select_allocs(call: Call, stub: Row, job: Row) -> list[Row]:
    """Return the selected running allocations. Raises CliError for an unknown group or task."""
    path, scope = f"/v1/job/{escaped(stub['ID'])}", in_namespace(stub)
    groups, tasks = call.options.many("group"), call.options.many("task")
    tasks_by_group = {
        group["Name"]: [task["Name"] for task in group["Tasks"]] for group in job["TaskGroups"]
    }
    for name in groups:
        if name not in tasks_by_group:
            raise CliError(
                f'Job "{job["ID"]}" has no group "{name}". Available groups: {", ".join(tasks_by_group)}'
            )
    group_tasks = [task for name in groups or tasks_by_group for task in tasks_by_group[name]]
    for name in tasks:
        if name not in group_tasks:
            raise CliError(f'Task "{name}" not found. Available tasks: {", ".join(group_tasks)}')
    rows: list[Row] = call.client.get(
        f"{path}/allocations", scope, doing="querying job allocations"
    )
    return sorted(
        (
            row
            for row in rows
            if row["ClientStatus"] == "running"
            and row["DesiredStatus"] == "run"
            and row["TaskGroup"] in (groups or tasks_by_group)
            and (not tasks or set(tasks) & set(tasks_by_group.get(row["TaskGroup"], ())))
        ),
        key=lambda row: (row["TaskGroup"], row["Name"], row["NodeID"]),
    )


def _is_serving(call: Call, row: Row, checked: set[str]) -> bool:
    if row["TaskGroup"] not in checked:
        return True
    services, _ = read_services(RetryingReader(call.client, warn), row["ID"])
    return not any(map(is_unready, services))


def _batch(call: Call, stub: Row, rows: list[Row], checked: set[str]) -> None:
    """Restart a batch of allocations, and wait until they are running and those in `checked` groups are healthy. Raises CliError."""
    waits: list[Callable[[], str]] = []
    for row in rows:
        name = f'allocation "{short(row["ID"], call.id_length)}" in group "{row["TaskGroup"]}"'
        if call.options.on("reschedule"):
            _event(f"Replacing {name}")
            waits.append(_replace(call, stub, row))
        else:
            _event(f"Restarting tasks in {name}")
            waits.append(_restart(call, row))
    for row, wait in zip(rows, waits, strict=True):
        alloc_id = wait()
        if row["TaskGroup"] not in checked:
            continue
        _event(f'Waiting for allocation "{short(alloc_id, call.id_length)}" to be healthy')
        if problem := wait_for_checks(RetryingReader(call.client, warn), alloc_id):
            details = format_command(
                call.client.settings, "alloc status", [alloc_id], namespace=stub["Namespace"]
            )
            raise CliError(
                f"Allocation {alloc_id} is not healthy: {problem}. For details, run: {details}"
            )


def _restart(call: Call, row: Row) -> Callable[[], str]:
    """Restart tasks in place, and return a function that waits until they are running and returns the allocation ID."""
    client, all_tasks = call.client, call.options.on("all-tasks")
    path = f"/v1/allocation/{row['ID']}"
    before = client.get(path, doing="querying allocation")["TaskStates"] or {}
    requested = call.options.many("task")
    selected = [name for name in requested if name in before] or [
        name for name, state in before.items() if state["State"] == "running"
    ]
    for task in (name for name in requested if name in before) if requested else ("",):
        client.put(
            f"/v1/client/allocation/{row['ID']}/restart",
            {"TaskName": task, "AllTasks": all_tasks},
            doing="restarting allocation",
        )

    def wait() -> str:
        index = 0
        while True:
            query = {"index": index, "wait": _WAIT} if index else None
            now, index = RetryingReader(client, warn).get_indexed(
                path, query, doing="querying allocation"
            )
            states = now["TaskStates"] or {}
            if all(_has_restarted(before[name], states[name]) for name in selected):
                return str(row["ID"])
            if now["ClientStatus"] in CLIENT_TERMINAL:
                raise CliError(
                    f"Allocation {row['ID']} did not come back up (status: {now['ClientStatus']}). For details, run: "
                    + format_command(
                        client.settings, "alloc status", [row["ID"]], namespace=now["Namespace"]
                    )
                )

    return wait


def _has_restarted(before: Row, now: Row) -> bool:
    """Return whether a task has restarted. A short-lived task may have already exited successfully."""
    succeeded = now["State"] == "dead" and not now["Failed"]
    return now["StartedAt"] != before["StartedAt"] and (now["State"] == "running" or succeeded)


def _replace(call: Call, stub: Row, row: Row) -> Callable[[], str]:
    """Stop an allocation, and return a function that waits until its replacement is running and returns its ID."""
    client, scope = call.client, in_namespace(stub)
    path = f"/v1/job/{escaped(stub['ID'])}/allocations"
    delay = {"no_shutdown_delay": call.options.on("no-shutdown-delay") or None}
    stopped = client.put(
        f"/v1/allocation/{row['ID']}/stop", None, delay, doing="stopping allocation"
    )

    def wait() -> str:
        index, evaluated = 0, stub["Type"] != "system"
        while True:
            query = {**scope, "index": index, "wait": _WAIT} if index else scope
            rows, index = RetryingReader(client, warn).get_indexed(
                path, query, doing="querying job allocations"
            )
            new = _successor(rows, row, by_node=stub["Type"] == "system")
            if new is not None and new["ClientStatus"] == "running":
                return str(new["ID"])
            if new is not None and new["ClientStatus"] in CLIENT_TERMINAL:
                raise _not_replaced(client, stub, row, f"its replacement is {new['ClientStatus']}")
            old = next((alloc for alloc in rows if alloc["ID"] == row["ID"]), None)
            if not evaluated and (old is None or old["ClientStatus"] in CLIENT_TERMINAL):
                # A system job is placed on the node again only by an evaluation that runs after its allocation stops.
                body = {"JobID": stub["ID"]}
                client.put(
                    f"/v1/job/{escaped(stub['ID'])}/evaluate", body, scope, doing="evaluating job"
                )
                evaluated = True
            _check_placed(client, stub, row, stopped["EvalID"])

    return wait


def _successor(rows: list[Row], old: Row, *, by_node: bool) -> Row | None:
    """Find an allocation's replacement. Use `by_node` for system jobs, whose allocations are not linked."""
    linked = {row["NextAllocation"] for row in rows if row["ID"] == old["ID"]}
    for row in rows:
        if by_node:
            if (
                row["NodeID"] == old["NodeID"]
                and row["CreateIndex"] > old["CreateIndex"]
                and row["Name"] == old["Name"]
            ):
                return row
        elif row["ID"] in linked:
            return row
    return None


def _check_placed(client: Client, stub: Row, row: Row, evaluation: str) -> None:
    result = RetryingReader(client, warn).get(
        f"/v1/evaluation/{evaluation}", doing="reading evaluation"
    )
    if result.get("FailedTGAllocs"):
        raise _not_replaced(client, stub, row, "no node can run the replacement right now")


def _not_replaced(client: Client, stub: Row, row: Row, reason: str) -> CliError:
    explain = format_command(
        client.settings, "job explain", [stub["ID"]], namespace=stub["Namespace"]
    )
    return CliError(
        f"Allocation {row['ID']} was not replaced: {reason}. For details, run: {explain}"
    )


def _pause(wait_s: float | None) -> float | None:
    """Wait or prompt before the next batch. A duration entered at the prompt applies to all remaining batches."""
    if wait_s is None:
        try:
            reply = input("Proceed with the next batch? [Y/n/<duration>] ").strip()
        except EOFError:
            reply = "n"
        if reply.lower() in ("", "y", "yes"):
            return None
        parsed = duration_or_none(reply)
        if parsed is None or parsed < 0:
            raise CliError("Restart stopped. The remaining allocations are still running.")
        wait_s = parsed / 1e9
    if wait_s:
        _headline(f"Waiting {duration(int(wait_s * 1e9))} before the next batch")
        threading.Event().wait(wait_s)
    return wait_s


def _should_continue(call: Call, *, last: bool) -> bool:
    """Return whether to continue after an error in a batch."""
    if call.options.text("on-error") == "fail":
        return False
    return last or call.options.on("yes") or agreed("Proceed with the next batch?")


def _headline(text_: str) -> None:
    say(one_line(f"==> {stamp()}: {text_}"))


def _event(text_: str) -> None:
    say(one_line(f"    {stamp()}: {text_}"))
