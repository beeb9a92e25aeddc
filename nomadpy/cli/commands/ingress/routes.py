"""The `ingress routes` command."""

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import say, section, table
from nomadpy.runtime.printable import each_line


@command(
    "ingress routes [options] [<service>]",
    "List the ingress routes and their problems. With a service name, also list its healthy instances.",
    flags=(JSON,),
    operands=(0, 1),
    examples=("nomadpy ingress routes -namespace '*'",),
)
def routes(call: Call) -> int:
    """List ingress routes."""
    entries = call.client.get("/v1/ingress/routes", doing="listing routes")
    entries = [
        route for route in entries if not call.operands or route["Service"] == call.operand()
    ]
    if call.formatted(entries):
        return 0
    rows = [
        [
            f"{prefix[:-2]} (exact)" if prefix.endswith("/?") else prefix,
            route["Service"],
            route["Namespace"],
            route["Source"],
            str(len(route["Instances"])),
            route["Status"],
        ]
        for route in entries
        for prefix in route["Prefixes"] or ["-"]
    ]
    say(
        table("Route|Service|Namespace|Source|Instances|Status", rows)
        if rows
        else "No routes found"
    )
    instances = {
        (
            instance["AllocID"][:8],
            instance["NodeID"][:8],
            instance["Address"],
            str(instance["Port"]),
        ): instance["Canary"]
        for route in entries
        for instance in route["Instances"]
    }
    if call.operands and instances:
        rows = [[*location, str(canary).lower()] for location, canary in instances.items()]
        section("Instances", table("Alloc ID|Node ID|Address|Port|Canary", rows))
    problems = {
        f"{route['Service']}: {problem}" if route["Status"] == "blocked" else problem: None
        for route in entries
        for problem in route["Problems"]
    }
    if problems:
        section("Problems", each_line(list(problems)))
    return 0
