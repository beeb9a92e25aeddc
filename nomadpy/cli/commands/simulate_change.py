"""The `simulate change` command, which shows how allocations would move if nodes or jobs changed."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.monitoring.placement import failures
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import many, number, text
from nomadpy.cli.core.output import say, section, table
from nomadpy.cli.files import job_file
from nomadpy.runtime.printable import each_line

Row = dict[str, Any]


@command(
    "simulate change [options]",
    "Preview how allocations would move if nodes or jobs changed. This is a dry run.\n\n"
    "The simulation applies all changes together and assumes that new allocations become healthy.\n\n"
    "The exit code is 0 if all allocations would be placed, and 2 otherwise.",
    flags=(
        many("node-down", "Simulate the failure of this node (name or ID).", "node"),
        many("node-drain", "Simulate draining this node.", "node"),
        number("node-add", "Simulate adding this many nodes.", "num"),
        text("like", "The node (name or ID) to use as a template for added nodes.", "node"),
        many("job", "Simulate running this job file.", "path"),
        many("job-stop", "Simulate stopping this job.", "job"),
        JSON,
        VERBOSE,
    ),
    examples=("nomadpy simulate change -node-down 9d1f6a20",),
)
def change(call: Call) -> int:
    """Preview the effect of a node or job change."""
    options = call.options
    count = options.number("node-add")
    body: Row = {
        "NodesDown": options.many("node-down"),
        "NodesDrained": options.many("node-drain"),
        "NodesAdded": [{"Count": count, "Like": options.text("like")}] if count else [],
        "Jobs": [job_file.read(path).job for path in options.many("job")],
        "JobsStopped": options.many("job-stop"),
    }
    if not any(body.values()):
        raise UsageError(
            "Specify a change to simulate: -node-down, -node-drain, -node-add, -job, or -job-stop"
        )
    result = call.client.put("/v1/simulate", body, doing="simulating")
    if not call.formatted(result):
        say(_summary(result))
        _show(call.client, result)
    return 2 if result["Unplaced"] else 0


def _summary(result: Row) -> str:
    parts = [
        f"{len(result[key] or [])} {word}"
        for key, word in (
            ("Moved", "would move"),
            ("Placed", "would be added"),
            ("Stopped", "would stop"),
            ("Evicted", "would be evicted"),
        )
        if result[key]
    ]
    missing = sum(group["Count"] for group in result["Unplaced"] or [])
    if missing:
        parts.append(f"{missing} would not be placed")
    if not parts:
        return "Nothing would move."
    rest = "" if result["Settled"] else " The simulation ended before the cluster stabilized."
    return f"Allocations: {', '.join(parts)}.{rest}"


def _show(client: Client, result: Row) -> None:
    for title, key in (
        ("Moves", "Moved"),
        ("Added", "Placed"),
        ("Stopped", "Stopped"),
        ("Evicted", "Evicted"),
    ):
        rows = [
            [alloc["Name"], alloc["Namespace"], alloc["FromNode"] or "-", alloc["ToNode"] or "-"]
            for alloc in result[key] or []
        ]
        if rows:
            section(title, table("Name|Namespace|From|To", rows))
    unplaced = result["Unplaced"] or []
    if unplaced:
        missing: list[str] = []
        for group in unplaced:
            missing.append(f'Job "{group["JobID"]}":')
            missing += failures(client, {group["TaskGroup"]: group["Metrics"]}, "  ")
        section("Unplaced", each_line(missing))
    loads = [
        [
            node["Node"],
            f"{node['CPUBefore']} -> {node['CPUAfter']} of {node['CPUTotal']}",
            f"{node['MemoryBeforeMB']} -> {node['MemoryAfterMB']} of {node['MemoryTotalMB']}",
            f"{node['AllocsBefore']} -> {node['AllocsAfter']}",
        ]
        for node in result["Nodes"] or []
    ]
    if loads:
        section("Nodes", table("Node|CPU MHz|Memory MiB|Allocs", loads))
