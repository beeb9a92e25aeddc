"""The `node status` command."""

import collections
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.commands import devices
from nomadpy.cli.commands.job.status import allocs_table
from nomadpy.cli.commands.node.load import LOAD_HEADER, load_rows, tasks_use
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import find_node
from nomadpy.cli.core.open_ui import UI, open_page
from nomadpy.cli.core.output import pairs, say, section, short, stamp_text, table
from nomadpy.hcl.durations import format_duration
from nomadpy.models.nodes.dependencies import parse_failures
from nomadpy.models.nodes.node import DEPENDENCIES_ATTRIBUTE, NOT_RESPONDING, PRESSURE_ATTRIBUTE
from nomadpy.models.nodes.outside_load import (
    OUTSIDE_LOAD_ATTRIBUTE,
    OVERLOADED_ATTRIBUTE,
    OVERUSE_ATTRIBUTE,
    Load,
    parse_load,
)
from nomadpy.models.nodes.overuse import parse_overuse, total_of
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.printable import one_line, size

Row = dict[str, Any]


@command(
    "node status [options] [<node>]",
    "List nodes, or show one node's resources, drivers, and allocations.",
    flags=(
        Flag("allocs", "When listing nodes, include the number of running allocations."),
        text("filter", "When listing nodes, filter the results with an expression.", "filter"),
        JSON,
        Flag("os", "When listing nodes, include the operating system."),
        text("page-token", "The pagination token to start from.", "token"),
        number("per-page", "The number of results per page."),
        Flag("quiet", "When listing nodes, print only their IDs."),
        Flag("self", "Use the node of the agent at -address."),
        Flag("short", "Omit resources and allocations."),
        Flag("stats", "Include host resource usage."),
        UI,
        VERBOSE,
    ),
    operands=(0, 1),
    examples=("nomadpy node status", "nomadpy node status -verbose 9d1f6a20"),
)
def status(call: Call) -> int:
    """List nodes or show a node's status."""
    if call.options.on("self"):
        return _show(call, self_node(call))
    if call.operands:
        return _show(call, find_node(call.client, call.operand())["ID"])
    options = call.options
    query = {
        "filter": options.text("filter") or None,
        "per_page": options.number("per-page"),
        "next_token": options.text("page-token") or None,
        "os": options.on("os") or None,
    }
    rows = call.client.get("/v1/nodes", query, doing="querying nodes")
    open_page(call, "clients")
    if call.formatted(rows):
        return 0
    if options.on("quiet"):
        say("\n".join(row["ID"] for row in rows))
    elif rows:
        say(nodes_table(call, rows))
    return 0


def self_node(call: Call) -> str:
    """Return the agent's own node ID. Raises CliError if the agent is not a client."""
    agent = call.client.get("/v1/agent/self", doing="querying agent")
    identity = (agent.get("stats") or {}).get("client", {}).get("node_id", "")
    if not identity:
        raise CliError("This agent is not a client. Specify a node instead of -self.")
    return str(identity)


def nodes_table(call: Call, rows: list[Row]) -> str:
    """Format the node list."""
    allocs: dict[str, int] = {}
    if call.options.on("allocs"):
        query = {"namespace": "*", "task_states": False, "filter": 'ClientStatus == "running"'}
        running = call.client.get("/v1/allocations", query, doing="querying allocations")
        counts = collections.Counter(alloc["NodeID"] for alloc in running)
        allocs = {row["ID"]: counts[row["ID"]] for row in rows}
    systems = call.options.on("os")
    header = (
        f"ID|Node Pool|DC|Name|Class|{'OS|' if systems else ''}Drain|Eligibility|Status"
        f"{'|Running Allocs' if allocs else ''}"
    )
    return table(
        header,
        [
            [
                short(row["ID"], call.id_length),
                row["NodePool"],
                row["Datacenter"],
                row["Name"],
                row["NodeClass"],
                *([(row.get("Attributes") or {}).get("os.name", "")] if systems else []),
                row["Drain"],
                row["SchedulingEligibility"],
                _status(row),
                *([allocs[row["ID"]]] if allocs else []),
            ]
            for row in rows
        ],
    )


def _show(call: Call, identity: str) -> int:
    node = call.client.get(f"/v1/node/{identity}", doing="querying node")
    open_page(call, f"clients/{identity}")
    if call.formatted(node):
        return 0
    drivers = node.get("Drivers") or {}
    say(
        pairs(
            [
                ("ID", node["ID"] if call.options.on("verbose") else short(node["ID"])),
                ("Name", node["Name"]),
                ("Node Pool", node["NodePool"]),
                ("Class", node["NodeClass"]),
                ("DC", node["Datacenter"]),
                ("Drain", _drain(node)),
                ("Eligibility", node["SchedulingEligibility"]),
                ("Status", _status(node)),
                *_pressure(node),
                *_failing_dependencies(node),
                ("Host Volumes", ",".join(sorted(node.get("HostVolumes") or {}))),
                ("Driver Status", ",".join(n for n, d in sorted(drivers.items()) if d["Healthy"])),
            ]
        )
    )
    if call.options.on("short"):
        return 0
    _draining(call.client, node, call.id_length)
    if call.options.on("verbose"):
        rows = [
            [n, d["Detected"], d["Healthy"], d["HealthDescription"]]
            for n, d in sorted(drivers.items())
        ]
        section("Drivers", table("Driver|Detected|Healthy|Message", rows))
        section("Attributes", pairs(sorted((node.get("Attributes") or {}).items())))
        _devices(node)
        section("Meta", pairs(sorted((node.get("Meta") or {}).items())))
    events = node.get("Events") or []
    if events:
        rows = [
            [stamp_text(e["Timestamp"]), e["Subsystem"], e["Message"]]
            for e in sorted(events, key=lambda e: str(e["Timestamp"]), reverse=True)
        ]
        section("Node Events", table("Time|Subsystem|Message", rows))
    allocs = call.client.get(f"/v1/node/{node['ID']}/allocations", doing="querying allocations")
    section("Allocated Resources", _allocated(node, allocs) + _memory_split(node))
    section("Load", _load(call.client, node, allocs))
    if call.options.on("stats"):
        host_stats = call.client.get(
            "/v1/client/stats", {"node_id": node["ID"]}, doing="querying host stats"
        )
        section("Host Resource Utilization", _host(host_stats))
        if host_stats.get("DeviceStats"):
            section(
                "Device Resource Utilization", pairs(devices.utilization(host_stats["DeviceStats"]))
            )
            for device, device_stats in devices.figures(host_stats["DeviceStats"]):
                section(f"Device Stats for {device}", pairs(device_stats))
    stubs = [{**a, "JobVersion": (a.get("Job") or {}).get("Version", 0)} for a in allocs]
    section(
        "Allocations", allocs_table(stubs, call.id_length) if stubs else "No allocations placed"
    )
    return 0


def _devices(node: Row) -> None:
    groups = (node.get("NodeResources") or {}).get("Devices") or []
    if not groups:
        return
    rows = devices.instances(groups)
    section("Devices", table("Device|ID|Healthy|Message|PCI Bus", rows))
    for group in groups:
        known = devices.attributes(group)
        if known:
            section(f"Device Group Attributes for {devices.name_of(group)}", pairs(known))


def _pressure(node: Row) -> list[tuple[str, object]]:
    attributes = node.get("Attributes") or {}
    rows: list[tuple[str, object]] = []
    if text := attributes.get(PRESSURE_ATTRIBUTE):
        rows.append(("Pressure", f"not accepting new allocations: {text}"))
    if resources := attributes.get(OVERLOADED_ATTRIBUTE):
        text = f"reservations and unreserved load exceed its {resources}; to move some, run `nomadpy rebalance`"
        rows.append(("Overloaded", text))
    return rows


def _failing_dependencies(node: Row) -> list[tuple[str, object]]:
    failures = parse_failures((node.get("Attributes") or {}).get(DEPENDENCIES_ATTRIBUTE, ""))
    return [("Dependency", f"{failure.stage}: {failure.summary}") for failure in failures]


def _drain(node: Row) -> str:
    strategy = node.get("DrainStrategy")
    if not strategy:
        return "false"
    deadline = stamp_text(strategy.get("ForceDeadline"))
    return "true; force drain" if strategy["Deadline"] < 0 else f"true; {deadline} deadline"


def drain_progress(client: Client, node: Row) -> Row:
    """Return what a node's drain is waiting for. Empty if there is no drain or the servers do not report it."""
    if not node.get("DrainStrategy"):
        return {}
    try:
        progress = client.get(f"/v1/node/{node['ID']}/drain", doing="querying the drain")
    except CliError as error:
        if error.unreachable or (
            isinstance(error, ApiError) and error.code in (404, 405, 500, 501)
        ):
            return {}
        raise
    return progress if isinstance(progress, dict) else {}


def why_it_stays(alloc: Row) -> str:
    """Describe why a draining allocation is still on the node and how long it can remain."""
    text, limit = one_line(alloc["Description"]), format_duration(alloc["StopsWithin"])
    if alloc["Reason"] == "stopping":
        return text
    deadline = stamp_text(alloc["ToldBy"])
    return text if deadline == "N/A" else f"{text}; deadline {deadline}, plus up to {limit} to stop"


def _draining(client: Client, node: Row, id_length: int) -> None:
    progress = drain_progress(client, node)
    rows = [
        [short(a["ID"], id_length), a["JobID"], a["TaskGroup"], why_it_stays(a)]
        for a in progress.get("Allocations") or []
    ]
    if rows:
        section("Drain Waiting For", table("ID|Job ID|Task Group|Reason", rows))
    if hidden := progress.get("Hidden"):
        say(f"{hidden} more in namespaces that your token cannot read")


def _load(client: Client, node: Row, allocs: list[Row]) -> str:
    is_reachable = node["Status"] == "ready" and node.get("StatusDescription") != NOT_RESPONDING
    used = tasks_use(client, node["ID"]) if is_reachable else None
    attributes = node.get("Attributes") or {}
    outside = parse_load(attributes.get(OUTSIDE_LOAD_ATTRIBUTE, ""))
    overuse = total_of(parse_overuse(attributes.get(OVERUSE_ATTRIBUTE, "")).values())
    return table(LOAD_HEADER, load_rows(_capacity(node), _reserved(allocs), used, outside, overuse))


def _reserved(allocs: list[Row]) -> Load:
    cpu = memory = disk = 0
    for alloc in allocs:
        granted = alloc.get("AllocatedResources")
        if not granted or alloc["ClientStatus"] in CLIENT_TERMINAL:
            continue
        disk += granted["Shared"]["DiskMB"]
        for task in (granted["Tasks"] or {}).values():
            cpu += task["Cpu"]["CpuShares"]
            memory += task["Memory"]["MemoryMB"]
    return Load(cpu, memory, disk)


def _capacity(node: Row) -> Load:
    total, reserved = node.get("NodeResources") or {}, node.get("ReservedResources") or {}

    def usable(part: str, field: str) -> int:
        return int((total.get(part) or {}).get(field) or 0) - int(
            (reserved.get(part) or {}).get(field) or 0
        )

    return Load(usable("Cpu", "CpuShares"), usable("Memory", "MemoryMB"), usable("Disk", "DiskMB"))


def _allocated(node: Row, allocs: list[Row]) -> str:
    reserved, capacity = _reserved(allocs), _capacity(node)
    return table(
        "CPU|Memory|Disk",
        [
            [
                f"{reserved.cpu}/{capacity.cpu} MHz",
                f"{size(reserved.memory << 20)}/{size(capacity.memory << 20)}",
                f"{size(reserved.disk << 20)}/{size(capacity.disk << 20)}",
            ]
        ],
    )


def _memory_split(node: Row) -> str:
    total, reserved = (
        (((node.get(part) or {}).get("Memory") or {}).get("MemoryMB") or 0) << 20
        for part in ("NodeResources", "ReservedResources")
    )
    text = f"\n\nOf the host's {size(total)} of memory, {size(reserved)} is reserved for the system, the agent and Docker."
    return text if reserved else ""


def _host(stats: Row) -> str:
    memory, disk = stats.get("Memory") or {}, stats.get("AllocDirStats") or {}
    return table(
        "CPU|Memory|Disk",
        [
            [
                f"{stats.get('CPUTicksConsumed', 0):.0f} MHz",
                f"{size(memory.get('Used', 0))}/{size(memory.get('Total', 0))}",
                f"{size(disk.get('Used', 0))}/{size(disk.get('Size', 0))}",
            ]
        ],
    )


def _status(node: dict[str, Any]) -> str:
    description = node.get("StatusDescription")
    if not description and node["Status"] == "ready" and node.get("Pressure"):
        description = f"under pressure: {node['Pressure']}"
    return f"{node['Status']} ({description})" if description else str(node["Status"])
