"""The `alloc status`, `stop`, `restart`, `signal`, `pause`, and `stats` commands."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.placement import failure_lines
from nomadpy.api_client.monitoring.task_failure import task_failures
from nomadpy.cli.commands import devices
from nomadpy.cli.commands.alloc.task_name import task_name
from nomadpy.cli.core.command import DETACH, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_alloc
from nomadpy.cli.core.open_ui import UI, open_page
from nomadpy.cli.core.output import age, pairs, say, section, short, stamp, stamp_text, table
from nomadpy.cli.progress.follow import Follower
from nomadpy.cli.progress.stderr_tail import stderr_tail
from nomadpy.runtime.printable import each_line, one_line, size

Row = dict[str, Any]
TASK = text("task", "The task name. Optional if the allocation has only one task.", "task-name")


@command(
    "alloc status [options] <allocation>",
    "Show an allocation's status, including its node, tasks, and recent events.",
    flags=(
        JSON,
        Flag("short", "Omit task events."),
        Flag("stats", "Include resource usage for each task."),
        UI,
        VERBOSE,
    ),
    operands=(1, 1),
    examples=("nomadpy alloc status 5f3a9c1e",),
)
def status(call: Call) -> int:
    """Show an allocation's status."""
    alloc = find_alloc(call.client, call.operand())
    open_page(call, f"allocations/{alloc['ID']}")
    if call.formatted(alloc):
        return 0
    length = call.id_length
    say(_overview(alloc, length))
    _show_failures(call, alloc)
    ports = ((alloc.get("AllocatedResources") or {}).get("Shared") or {}).get("Ports") or []
    if ports:
        rows = [
            [p["Label"], f"{p['HostIP']}:{p['Value']}", p.get("To") or "the same"] for p in ports
        ]
        section("Allocation Addresses", table("Label|Address|Port in the Task", rows))
    usage = _usage(call.client, alloc) if call.options.on("stats") else {}
    for name, state in sorted((alloc.get("TaskStates") or {}).items()):
        _show_task(alloc, name, state, usage.get(name), events=not call.options.on("short"))
    if call.options.on("verbose") and (metrics := alloc.get("Metrics")):
        say("\nPlacement Metrics")
        say(each_line(failure_lines(call.client, metrics)) or "  * No nodes were filtered out")
        for line in metrics.get("ScoreMetaData") or []:
            scores = ", ".join(f"{k} {v:.3g}" for k, v in sorted((line["Scores"] or {}).items()))
            say(f"  node {short(line['NodeID'], length)}: {line['NormScore']:.3g} ({scores})")
    return 0


@command(
    "alloc stop [options] <allocation>",
    "Stop an allocation. The scheduler places a replacement.",
    flags=(DETACH, Flag("no-shutdown-delay", "Skip the group and task shutdown delays."), VERBOSE),
    operands=(1, 1),
    examples=("nomadpy alloc stop 5f3a9c1e",),
)
def stop(call: Call) -> int:
    """Stop and reschedule an allocation."""
    alloc = find_alloc(call.client, call.operand())
    query = {"no_shutdown_delay": call.options.on("no-shutdown-delay") or None}
    response = call.client.put(
        f"/v1/allocation/{alloc['ID']}/stop", None, query, doing="stopping allocation"
    )
    if call.options.on("detach"):
        say(response["EvalID"])
        return 0
    return Follower.of(call).evaluation(response["EvalID"])


@command(
    "alloc restart [options] <allocation> [<task>]",
    "Restart an allocation's running tasks in place, or restart a single task.",
    flags=(
        Flag("all-tasks", "Also restart tasks that have exited, in lifecycle order."),
        TASK,
        VERBOSE,
    ),
    operands=(1, 2),
    examples=("nomadpy alloc restart 5f3a9c1e",),
)
def restart(call: Call) -> int:
    """Restart an allocation's tasks."""
    alloc = find_alloc(call.client, call.operand())
    body = {
        "TaskName": task_name(call, call.operand(1)),
        "AllTasks": call.options.on("all-tasks"),
    }
    call.client.put(
        f"/v1/client/allocation/{alloc['ID']}/restart", body, doing="restarting allocation"
    )
    return 0


@command(
    "alloc signal [options] <allocation> [<task>]",
    "Send a signal to all tasks in an allocation, or to a single task.",
    flags=(text("s", "The signal to send. Defaults to SIGKILL.", "signal"), TASK, VERBOSE),
    operands=(1, 2),
    examples=("nomadpy alloc signal -s SIGHUP 5f3a9c1e app",),
)
def signal(call: Call) -> int:
    """Send a signal to an allocation's tasks."""
    alloc = find_alloc(call.client, call.operand())
    body = {
        "Signal": call.options.text("s") or "SIGKILL",
        "Task": task_name(call, call.operand(1)),
    }
    call.client.put(
        f"/v1/client/allocation/{alloc['ID']}/signal", body, doing="signalling allocation"
    )
    return 0


@command(
    "alloc pause [options] <allocation> [<task>]",
    "Show or override a task's schedule state. Task schedules are available only in Nomad Enterprise.",
    flags=(
        text("state", "The state to set: pause, run, or scheduled. Defaults to pause.", "state"),
        Flag("status", "Show the current state without changing it."),
        TASK,
        VERBOSE,
    ),
    operands=(1, 2),
)
def pause(call: Call) -> int:
    """Override a task's schedule."""
    alloc = find_alloc(call.client, call.operand())
    path = f"/v1/client/allocation/{alloc['ID']}/pause"
    task = task_name(call, call.operand(1))
    if call.options.on("status"):
        schedule = call.client.get(path, {"task": task}, doing="querying the schedule")
        say(schedule["ScheduleState"])
        return 0
    body = {"Task": task, "ScheduleState": call.options.text("state") or "pause"}
    call.client.put(path, body, doing="changing the schedule")
    return 0


@command(
    "alloc stats [options] <allocation>",
    "Show the current resource usage of an allocation's tasks.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
)
def stats(call: Call) -> int:
    """Show an allocation's resource usage."""
    alloc = find_alloc(call.client, call.operand())
    alloc_stats = call.client.get(
        f"/v1/client/allocation/{alloc['ID']}/stats", doing="querying stats"
    )
    if call.formatted(alloc_stats):
        return 0
    rows = []
    for name, task in sorted((alloc_stats.get("Tasks") or {}).items()):
        cpu, memory = _format_usage(task)
        rows.append([name, cpu, memory])
    say(table("Task|CPU|Memory", rows))
    return 0


def one_task(alloc: Row, wanted: str) -> str:
    """Return the selected task. Raises CliError, listing the tasks, if the choice is unknown or ambiguous."""
    groups = (alloc.get("Job") or {}).get("TaskGroups") or []
    tasks = [
        task["Name"]
        for group in groups
        if group["Name"] == alloc["TaskGroup"]
        for task in group["Tasks"] or []
    ] or sorted(alloc.get("TaskStates") or {})
    if wanted:
        if wanted not in tasks:
            raise CliError(
                f'Allocation "{short(alloc["ID"])}" has no task "{wanted}". Available tasks: '
                f"{', '.join(tasks)}"
            )
        return wanted
    if len(tasks) != 1:
        raise CliError(
            f'Allocation "{short(alloc["ID"])}" has multiple tasks. Specify one of: {", ".join(tasks)}'
        )
    return str(tasks[0])


def _overview(alloc: Row, length: int) -> str:
    rows: list[tuple[str, object]] = [
        ("ID", alloc["ID"] if length > 8 else short(alloc["ID"])),
        ("Eval ID", short(alloc["EvalID"], length)),
        ("Name", alloc["Name"]),
        ("Node ID", short(alloc["NodeID"], length)),
        ("Node Name", alloc.get("NodeName", "")),
        ("Job ID", alloc["JobID"]),
        ("Job Version", (alloc.get("Job") or {}).get("Version", "")),
        ("Client Status", alloc["ClientStatus"]),
        ("Client Description", alloc.get("ClientDescription", "")),
        ("Desired Status", alloc["DesiredStatus"]),
        ("Desired Description", alloc.get("DesiredDescription", "")),
        ("Created", age(alloc["CreateTime"])),
        ("Modified", age(alloc["ModifyTime"])),
    ]
    if alloc.get("DeploymentID"):
        health: bool | None = (alloc.get("DeploymentStatus") or {}).get("Healthy")
        rows += [
            ("Deployment ID", short(alloc["DeploymentID"], length)),
            (
                "Deployment Health",
                "unset" if health is None else ("healthy" if health else "unhealthy"),
            ),
        ]
    for label, key in (
        ("Replacement Alloc ID", "NextAllocation"),
        ("Previous Alloc ID", "PreviousAllocation"),
    ):
        if alloc.get(key):
            rows.append((label, short(alloc[key], length)))
    return pairs(rows)


def _show_failures(call: Call, alloc: Row) -> None:
    """Show why each task last failed, with the end of its stderr unless it is running again."""
    for failure in task_failures([alloc]):
        restarted = alloc["TaskStates"][failure.task]["State"] == "running"
        lines = [f'Task "{failure.task}" {failure.text}']
        if failure.ran and not restarted and not call.options.on("short"):
            lines += stderr_tail(call.client, alloc["ID"], failure.task)
        section("Last Failure (restarted since)" if restarted else "Failure", each_line(lines))


def _show_task(alloc: Row, name: str, state: Row, usage: Row | None, *, events: bool) -> None:
    failed = " (failed)" if state.get("Failed") else ""
    say("\n" + one_line(f'Task "{name}" is "{state["State"]}"{failed}'))
    granted = ((alloc.get("AllocatedResources") or {}).get("Tasks") or {}).get(name)
    if granted:
        mhz = granted["Cpu"]["CpuShares"]
        memory = granted["Memory"]["MemoryMB"]
        used_cpu, used_memory = _format_usage(usage) if usage else ("", "")
        section(
            "Task Resources:",
            table(
                "CPU|Memory|Disk",
                [
                    [
                        f"{used_cpu}/{mhz} MHz" if used_cpu else f"{mhz} MHz",
                        f"{used_memory}/{memory} MiB" if used_memory else f"{memory} MiB",
                        f"{alloc['AllocatedResources']['Shared']['DiskMB']} MiB",
                    ]
                ],
            ),
        )
        if granted.get("Devices"):
            section("Devices:", table("Device|IDs|Share", devices.assigned(granted["Devices"])))
        measured = ((usage or {}).get("ResourceUsage") or {}).get("DeviceStats")
        if measured:
            section("Device Stats:", pairs(devices.utilization(measured)))
    section(
        "Task Events:",
        pairs(
            [
                ("Started At", stamp_text(state.get("StartedAt"))),
                ("Finished At", stamp_text(state.get("FinishedAt"))),
                ("Total Restarts", state.get("Restarts", 0)),
            ]
        ),
    )
    recent = state.get("Events") or []
    if events and recent:
        # Events with the same timestamp are stored in the order they occurred.
        newest = sorted(recent, key=lambda e: int(e["Time"]))[::-1]
        rows = [[stamp(e["Time"]), e["Type"], e.get("DisplayMessage") or ""] for e in newest]
        section("Recent Events:", table("Time|Type|Description", rows))


def _usage(client: Client, alloc: Row) -> Row:
    try:
        alloc_stats = client.get(
            f"/v1/client/allocation/{alloc['ID']}/stats", doing="querying stats"
        )
    except CliError:
        # The node may be unreachable, but the servers' data is still worth showing.
        return {}
    return dict(alloc_stats.get("Tasks") or {})


def _format_usage(usage: Row) -> tuple[str, str]:
    measured = usage.get("ResourceUsage") or {}
    cpu = (measured.get("CpuStats") or {}).get("TotalTicks", 0)
    memory = measured.get("MemoryStats") or {}
    return f"{cpu:.0f} MHz", size(memory.get("Usage") or memory.get("RSS") or 0)
