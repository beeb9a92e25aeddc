"""The command that explains whether one task can reach another."""

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import say, table

BLOCKED = 2


@command(
    "network check [options] <from> <to>",
    "Check whether a task can open a connection through the cluster network or the service proxy, and show the rule or hop that blocks it.\n\n"
    "<from> is a job or an allocation ID. <to> is a service, a job, an allocation ID or an IPv4 address, with an optional "
    ":PORT. Write NAMESPACE/NAME for another namespace. The check uses the servers' state and sends no packets.\n\n"
    "Exits with 0 if every path is allowed, 2 if one is blocked, and 1 on an error.",
    flags=(JSON,),
    operands=(2, 2),
    examples=("nomadpy network check web db:5432", "nomadpy network check web billing/api"),
)
def check(call: Call) -> int:
    """Trace the paths between two ends."""
    source, destination = call.operands
    result = call.client.get(
        "/v1/network/check", {"from": source, "to": destination}, doing="checking the path"
    )
    if not call.formatted(result):
        for number, path in enumerate(result["Paths"]):
            verdict = "Allowed" if path["Allowed"] else "Blocked"
            rows = [
                [step["Name"], "ok" if step["Passed"] else "blocked", step["Detail"]]
                for step in path["Steps"]
            ]
            if number:
                say("")
            say(f"{verdict}: {path['Source']} -> {path['Destination']}")
            say(table("Step|Result|Detail", rows))
    return 0 if result["Allowed"] else BLOCKED
