"""The `scaling policy` and `job scaling-events` commands."""

import json
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.id_lookup import find_job, in_namespace, say_none
from nomadpy.cli.core.output import pairs, say, section, short, stamp, table
from nomadpy.runtime.printable import one_line

Row = dict[str, Any]


@command(
    "scaling policy list [options]",
    "List scaling policies.",
    flags=(
        text("job", "Show only results for this job.", "job"),
        text("type", "Show only policies of this type, such as horizontal.", "type"),
        JSON,
        VERBOSE,
    ),
)
def list_(call: Call) -> int:
    """List scaling policies."""
    query = {name: call.options.text(name) or None for name in ("job", "type")}
    rows = call.client.get("/v1/scaling/policies", query, doing="listing scaling policies")
    if not call.formatted(rows):
        if rows:
            say(_table(rows, call.id_length))
        else:
            say_none(call.client, "No policies found")
    return 0


@command(
    "scaling policy info [options] <policy>",
    "Show a scaling policy. You can use a unique prefix of its ID.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show a scaling policy."""
    prefix = call.operand()
    rows = call.client.get(
        "/v1/scaling/policies", {"prefix": prefix}, doing="querying scaling policies"
    )
    if not rows:
        raise CliError(f'No scaling policies with prefix or id "{prefix}" found')
    if len(rows) > 1:
        say(f"Prefix matched multiple scaling policies\n\n{_table(rows, 36)}")
        return 1
    policy = call.client.get(f"/v1/scaling/policy/{rows[0]['ID']}", doing="querying scaling policy")
    if call.formatted(policy):
        return 0
    say(
        pairs(
            [
                ("ID", short(policy["ID"], call.id_length)),
                ("Enabled", policy["Enabled"]),
                ("Target", _target(policy)),
                ("Min", policy["Min"]),
                ("Max", policy["Max"]),
            ]
        )
    )
    section("Policy", json.dumps(policy["Policy"] or {}, indent=4))
    if latest := policy.get("LastEvaluation"):
        _print_evaluation(latest)
    return 0


@command(
    "job scaling-events [options] <job>",
    "List the scaling events for a job's task groups.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
)
def events(call: Call) -> int:
    """List a job's scaling events."""
    stub = find_job(call.client, call.operand())
    path = f"/v1/job/{escaped(stub['ID'])}/scale"
    response = call.client.get(path, in_namespace(stub), doing="querying scaling events")
    groups = response["TaskGroups"]
    if call.formatted({name: status["Events"] or [] for name, status in (groups or {}).items()}):
        return 0
    rows = [
        (event["Time"], group, event)
        for group, status in (groups or {}).items()
        for event in status["Events"] or []
    ]
    if not rows:
        say("No events found")
        return 0
    rows.sort(key=lambda row: -row[0])
    say(
        table(
            "Task Group|Count|PrevCount|Error|Message|Date",
            [
                [
                    group,
                    "" if event["Count"] is None else event["Count"],
                    event["PreviousCount"],
                    event["Error"],
                    event["Message"],
                    stamp(time),
                ]
                for time, group, event in rows
            ],
        )
    )
    return 0


def _print_evaluation(latest: Row) -> None:
    until = f" until at least {stamp(latest['Until'])}" if latest["Until"] else ""
    rows = [
        ("Time", stamp(latest["Time"])),
        ("Count", latest["Count"]),
        ("Wanted", latest["Wanted"]),
        ("Reason", one_line(latest["Reason"])),
        ("Held", one_line(latest["Held"]) + until if latest["Held"] else "no"),
    ]
    section("Last Evaluation", pairs(rows))
    if checks := latest["Checks"]:
        check_rows = [
            [
                one_line(check["Name"]),
                check["Source"],
                one_line(check["Query"]),
                one_line(check["Error"]) or _value(check["Value"]),
                check["Target"],
            ]
            for check in checks
        ]
        section("Checks", table("Check|Source|Query|Value|Strategy", check_rows))


def _value(value: float | None) -> str:
    return "none yet" if value is None else f"{value:.6g}"


def _target(policy: Row) -> str:
    return ",".join(f"{name}:{value}" for name, value in sorted(policy["Target"].items()))


def _table(rows: list[Row], length: int) -> str:
    return table(
        "ID|Enabled|Type|Target",
        [[short(r["ID"], length), r["Enabled"], r["Type"], _target(r)] for r in rows],
    )
