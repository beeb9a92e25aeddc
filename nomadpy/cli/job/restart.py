"""`job restart`: restart the tasks of a job in place or replace its allocations, batch after batch."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from typing import Any

from nomadpy.cli.client import Client, escaped
from nomadpy.cli.command import VERBOSE, Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.files.text_input import agreed
from nomadpy.cli.flags import Flag, many, text
from nomadpy.cli.hints import proposed
from nomadpy.cli.lookup import find_job, in_namespace
from nomadpy.cli.output import duration, parse_duration, say, short, stamp, warn
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.printable import one_line

Row = dict[str, Any]
_WAIT = "10s"


@command(
    "job restart [options] <job>",
    "Restart the running tasks of a job where they are, one allocation after the other. Each must run again before the next "
    "one is restarted.\nExit code 0: all were restarted; 1: an error.",
    flags=(
        Flag("all-tasks", "Also tasks that have ended, in the order of their lifecycle."),
        text("batch-size", "How many allocations at once, or which part of them (50%); 1.", "n|n%"),
        text(
            "batch-wait",
            "How long to wait between batches; `ask` asks before each. 0 without it.",
            "duration|ask",
        ),
        many("group", "Only allocations of this group; may be given several times.", "group"),
        Flag("no-shutdown-delay", "With -reschedule: do not wait for shutdown delays."),
        text("on-error", "After an error in a batch: `ask` (the default) or `fail`.", "ask|fail"),
        Flag("reschedule", "Stop the allocations instead, so that new ones are placed."),
        many("task", "Only this task; may be given several times.", "task"),
        VERBOSE,
        Flag("yes", "Do not ask. An error ends nothing unless -on-error=fail is given."),
    ),
    operands=(1, 1),
    examples=("nomadpy job restart -batch-size 2 -batch-wait 30s web",),
)
def restart(call: Call) -> int:
    """Restart in batches."""
    _check(call)
    wait_s = _seconds(call.options.text("batch-wait") or "0")
    stub = find_job(call.client, call.operand())
    sure = stub["ID"] == call.operand() or call.options.on("yes")
    if not sure and not agreed(f'Are you sure you want to restart job "{stub["ID"]}"?'):
        say("Cancelling job restart")
        return 0
    if stub["Type"] == "sysbatch" and call.options.on("reschedule"):
        raise CliError("Allocations of sysbatch jobs are not replaced; restart them in place.")
    rows = _chosen(call, stub)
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
            _batch(call, stub, rows[begin : begin + size])
        except KeyboardInterrupt as cause:
            raise CliError(
                f"The restart has ended: {begin} of {len(rows)} allocations were restarted, the next {size} may have "
                "been, and the others run on.",
                status=130,
            ) from cause
        except CliError as error:
            failed += 1
            warn(str(error))
            if not _goes_on(call, last=begin + size >= len(rows)):
                raise CliError("The restart has ended; the other allocations run on.") from error
    _headline("Finished job restart")
    return 1 if failed else 0


def _check(call: Call) -> None:
    options = call.options
    if options.many("task") and (options.on("all-tasks") or options.on("reschedule")):
        raise UsageError("-task excludes -all-tasks and -reschedule")
    if options.text("on-error") not in ("", "ask", "fail"):
        raise UsageError(f'-on-error is ask or fail, not "{options.text("on-error")}"')
    _batch_size(options.text("batch-size") or "1", 1)


def _batch_size(given: str, count: int) -> int:
    """A number, or a part of `count` rounded up. Raises UsageError."""
    number = re.fullmatch(r"(\d{1,9})(%?)", given)
    if number is None or not int(number[1]):
        raise UsageError(f'-batch-size is a number above 0 or a percentage, not "{given}"')
    return -(-count * int(number[1]) // 100) if number[2] else int(number[1])


def _seconds(given: str) -> float | None:
    """A duration in seconds; None for `ask`. Raises UsageError."""
    if given == "ask":
        return None
    wait_ns = parse_duration(given)
    if wait_ns is None or wait_ns < 0:
        raise UsageError(f'-batch-wait is a duration such as 10s, or ask, not "{given}"')
    return wait_ns / 1e9


def _chosen(call: Call, stub: Row) -> list[Row]:
    """The running allocations that are meant. Raises CliError for a group or task that the job does not have."""
    path, place = f"/v1/job/{escaped(stub['ID'])}", in_namespace(stub)
    job = call.client.get(path, place, doing="querying job")
    groups, tasks = call.options.many("group"), call.options.many("task")
    there = {one["Name"]: [task["Name"] for task in one["Tasks"]] for one in job["TaskGroups"]}
    for name in groups:
        if name not in there:
            raise CliError(f'Job "{job["ID"]}" has no group "{name}"; it has: {", ".join(there)}')
    of_groups = [task for name in groups or there for task in there[name]]
    for name in tasks:
        if name not in of_groups:
            raise CliError(f'There is no task "{name}"; there are: {", ".join(of_groups)}')
    rows: list[Row] = call.client.get(
        f"{path}/allocations", place, doing="querying job allocations"
    )
    return sorted(
        (
            row
            for row in rows
            if row["ClientStatus"] == "running"
            and row["DesiredStatus"] == "run"
            and row["TaskGroup"] in (groups or there)
            and (not tasks or set(tasks) & set(there.get(row["TaskGroup"], ())))
        ),
        key=lambda row: (row["TaskGroup"], row["Name"], row["NodeID"]),
    )


def _batch(call: Call, stub: Row, rows: list[Row]) -> None:
    """Restart some allocations, and wait until they run again. Raises CliError."""
    waits: list[Callable[[], None]] = []
    for row in rows:
        name = f'allocation "{short(row["ID"], call.id_length)}" of group "{row["TaskGroup"]}"'
        if call.options.on("reschedule"):
            _event(f"Replacing {name}")
            waits.append(_replace(call, stub, row))
        else:
            _event(f"Restarting the tasks of {name}")
            waits.append(_restart(call, row))
    for wait in waits:
        wait()


def _restart(call: Call, row: Row) -> Callable[[], None]:
    """Restart tasks in place; what is returned waits until they run again."""
    client, everything = call.client, call.options.on("all-tasks")
    path = f"/v1/allocation/{row['ID']}"
    before = client.get(path, doing="querying allocation")["TaskStates"] or {}
    wanted = call.options.many("task")
    meant = [name for name in wanted if name in before] or [
        name for name, state in before.items() if state["State"] == "running"
    ]
    for task in (name for name in wanted if name in before) if wanted else ("",):
        client.put(
            f"/v1/client/allocation/{row['ID']}/restart",
            {"TaskName": task, "AllTasks": everything},
            doing="restarting allocation",
        )

    def wait() -> None:
        index = 0
        while True:
            query = {"index": index, "wait": _WAIT} if index else None
            now, index = client.get_indexed(path, query, doing="querying allocation")
            states = now["TaskStates"] or {}
            if all(_runs_again(before[name], states[name]) for name in meant):
                return
            if now["ClientStatus"] in CLIENT_TERMINAL:
                raise CliError(
                    f"Allocation {row['ID']} does not run again: it is {now['ClientStatus']}. See why with: "
                    + proposed(
                        client.settings, "alloc status", [row["ID"]], namespace=now["Namespace"]
                    )
                )

    return wait


def _runs_again(before: Row, now: Row) -> bool:
    """Whether a task was started anew. One that is short may have ended well since."""
    ended_well = now["State"] == "dead" and not now["Failed"]
    return now["StartedAt"] != before["StartedAt"] and (now["State"] == "running" or ended_well)


def _replace(call: Call, stub: Row, row: Row) -> Callable[[], None]:
    """Stop an allocation; what is returned waits until another one runs in its place."""
    client, place = call.client, in_namespace(stub)
    path = f"/v1/job/{escaped(stub['ID'])}/allocations"
    delay = {"no_shutdown_delay": call.options.on("no-shutdown-delay") or None}
    stopped = client.put(
        f"/v1/allocation/{row['ID']}/stop", None, delay, doing="stopping allocation"
    )

    def wait() -> None:
        index, evaluated = 0, stub["Type"] != "system"
        while True:
            query = {**place, "index": index, "wait": _WAIT} if index else place
            rows, index = client.get_indexed(path, query, doing="querying job allocations")
            new = _successor(rows, row, by_node=stub["Type"] == "system")
            if new is not None and new["ClientStatus"] == "running":
                return
            if new is not None and new["ClientStatus"] in CLIENT_TERMINAL:
                raise _not_replaced(client, stub, row, f"its successor is {new['ClientStatus']}")
            old = next((one for one in rows if one["ID"] == row["ID"]), None)
            if not evaluated and (old is None or old["ClientStatus"] in CLIENT_TERMINAL):
                # A system job is placed on a node again only when it is evaluated after its allocation has ended.
                body = {"JobID": stub["ID"]}
                client.put(
                    f"/v1/job/{escaped(stub['ID'])}/evaluate", body, place, doing="evaluating job"
                )
                evaluated = True
            _check_placed(client, stub, row, stopped["EvalID"])

    return wait


def _successor(rows: list[Row], old: Row, *, by_node: bool) -> Row | None:
    """The allocation in place of another one. by_node: a system job's are not linked, and each node has its own."""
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
    found = client.get(f"/v1/evaluation/{evaluation}", doing="reading evaluation")
    if found.get("FailedTGAllocs"):
        raise _not_replaced(client, stub, row, "no node can take its successor now")


def _not_replaced(client: Client, stub: Row, row: Row, why: str) -> CliError:
    explain = proposed(client.settings, "job explain", [stub["ID"]], namespace=stub["Namespace"])
    return CliError(
        f"Allocation {row['ID']} is not replaced: {why}. See what to do with: {explain}"
    )


def _pause(wait_s: float | None) -> float | None:
    """Wait before the next batch, or ask; an answer may be a duration, which then holds for all."""
    if wait_s is None:
        try:
            reply = input("Proceed with the next batch? [Y/n/<duration>] ").strip()
        except EOFError:
            reply = "n"
        if reply.lower() in ("", "y", "yes"):
            return None
        given = parse_duration(reply)
        if given is None or given < 0:
            raise CliError("The restart has ended; the other allocations run on.")
        wait_s = given / 1e9
    if wait_s:
        _headline(f"Waiting {duration(int(wait_s * 1e9))} before the next batch")
        threading.Event().wait(wait_s)
    return wait_s


def _goes_on(call: Call, *, last: bool) -> bool:
    """Whether an error in a batch leaves the others to be restarted."""
    if call.options.text("on-error") == "fail":
        return False
    return last or call.options.on("yes") or agreed("Proceed with the next batch?")


def _headline(text_: str) -> None:
    say(one_line(f"==> {stamp()}: {text_}"))


def _event(text_: str) -> None:
    say(one_line(f"    {stamp()}: {text_}"))
