"""The `ingress routes` command."""

from __future__ import annotations

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import each_line, say, section, table


@command(
    "ingress routes [options] [<service>]",
    "List the ingress routes and their problems. With a service name, also list its healthy instances.",
    flags=(JSON,),
    operands=(0, 1),
    examples=("nomadpy ingress routes -namespace '*'",),
)
def routes(call: Call) -> int:
    """List ingress routes."""
    found = call.client.get("/v1/ingress/routes", doing="listing routes")
    found = [one for one in found if not call.operands or one["Service"] == call.operand()]
    if call.formatted(found):
        return 0
    rows = [
        [
            f"{prefix[:-2]} (exact)" if prefix.endswith("/?") else prefix,
            one["Service"],
            one["Namespace"],
            one["Source"],
            str(len(one["Instances"])),
            one["Status"],
        ]
        for one in found
        for prefix in one["Prefixes"] or ["-"]
    ]
    say(
        table("Route|Service|Namespace|Source|Instances|Status", rows)
        if rows
        else "No routes found"
    )
    instances = {
        (one["AllocID"][:8], one["NodeID"][:8], one["Address"], str(one["Port"])): one["Canary"]
        for route in found
        for one in route["Instances"]
    }
    if call.operands and instances:
        rows = [[*place, str(canary).lower()] for place, canary in instances.items()]
        section("Instances", table("Alloc ID|Node ID|Address|Port|Canary", rows))
    problems = {
        f"{one['Service']}: {problem}" if one["Status"] == "blocked" else problem: None
        for one in found
        for problem in one["Problems"]
    }
    if problems:
        section("Problems", each_line(list(problems)))
    return 0
