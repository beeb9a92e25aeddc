"""The `simulate change` command, which shows how allocations would move if nodes or jobs changed."""

from __future__ import annotations

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import UsageError, many, number, text
from nomadpy.cli.core.output import each_line, say, section, table
from nomadpy.cli.files import job_file
from nomadpy.cli.progress.placement import failures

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
    found = call.client.put("/v1/simulate", body, doing="simulating")
    if not call.formatted(found):
        say(_summary(found))
        _show(call.client, found)
    return 2 if found["Unplaced"] else 0


def _summary(found: Row) -> str:
    parts = [
        f"{len(found[key] or [])} {word}"
        for key, word in (
            ("Moved", "would move"),
            ("Placed", "would be added"),
            ("Stopped", "would stop"),
            ("Evicted", "would be evicted"),
        )
        if found[key]
    ]
    missing = sum(one["Count"] for one in found["Unplaced"] or [])
    if missing:
        parts.append(f"{missing} would not be placed")
    if not parts:
        return "Nothing would move."
    rest = "" if found["Settled"] else " The simulation ended before the cluster stabilized."
    return f"Allocations: {', '.join(parts)}.{rest}"


def _show(client: Client, found: Row) -> None:
    for title, key in (
        ("Moves", "Moved"),
        ("Added", "Placed"),
        ("Stopped", "Stopped"),
        ("Evicted", "Evicted"),
    ):
        rows = [
            [one["Name"], one["Namespace"], one["FromNode"] or "-", one["ToNode"] or "-"]
            for one in found[key] or []
        ]
        if rows:
            section(title, table("Name|Namespace|From|To", rows))
    unplaced = found["Unplaced"] or []
    if unplaced:
        missing: list[str] = []
        for one in unplaced:
            missing.append(f'Job "{one["JobID"]}":')
            missing += failures(client, {one["TaskGroup"]: one["Metrics"]}, "  ")
        section("Unplaced", each_line(missing))
    loads = [
        [
            one["Node"],
            f"{one['CPUBefore']} -> {one['CPUAfter']} of {one['CPUTotal']}",
            f"{one['MemoryBeforeMB']} -> {one['MemoryAfterMB']} of {one['MemoryTotalMB']}",
            f"{one['AllocsBefore']} -> {one['AllocsAfter']}",
        ]
        for one in found["Nodes"] or []
    ]
    if loads:
        section("Nodes", table("Node|CPU MHz|Memory MiB|Allocs", loads))
