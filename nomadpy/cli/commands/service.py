"""The `service` and `alloc checks` commands, which show service addresses and health check results."""

import json
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import number, text
from nomadpy.cli.core.id_lookup import find_alloc, say_none
from nomadpy.cli.core.output import pairs, say, short, stamp, table, warn

Row = dict[str, Any]


@command(
    "service list [options]",
    "List the services in a namespace. Use -namespace='*' for all namespaces.",
    flags=(JSON, text("name", "Show only the service with this name.", "name")),
    examples=("nomadpy service list",),
)
def list_(call: Call) -> int:
    """List services."""
    name = call.options.text("name")
    query = {"filter": f"ServiceName == {json.dumps(name)}"} if name else None
    listing = call.client.get("/v1/services", query, doing="listing service registrations")
    if call.formatted(listing):
        return 0
    rows = [
        (service["ServiceName"], space["Namespace"], _tags(service["Tags"]))
        for space in listing
        for service in space["Services"]
    ]
    if not rows:
        say_none(call.client, "No service registrations found")
    elif call.client.settings.namespace == "*":
        say(table("Service Name|Namespace|Tags", rows))
    else:
        say(table("Service Name|Tags", [(name, tags) for name, _, tags in rows]))
    return 0


@command(
    "service info [options] <service>",
    "List a service's instances and their addresses.",
    flags=(
        text("filter", "Filter the results with an expression.", "expression"),
        JSON,
        text("page-token", "The pagination token to start from.", "token"),
        number("per-page", "The number of results per page."),
        VERBOSE,
    ),
    operands=(1, 1),
    examples=("nomadpy service info web",),
)
def info(call: Call) -> int:
    """List a service's instances."""
    name, options = call.operand(), call.options
    query = {
        "filter": options.text("filter") or None,
        "next_token": options.text("page-token") or None,
        "per_page": options.number("per-page"),
    }
    response = call.client.raw("GET", f"/v1/service/{escaped(name)}", query=query)
    if response.status != 200:
        raise call.client.failed(response, "listing service registrations")
    rows = json.loads(response.body)
    if call.formatted(rows):
        return 0
    if not rows:
        say_none(call.client, f'No service registrations found for "{name}"')
    elif options.on("verbose"):
        say("\n\n".join(_details(row) for row in rows))
    else:
        say(table("Job ID|Address|Tags|Node ID|Alloc ID|Status", [_line(row) for row in rows]))
    token = response.headers.get("x-nomad-nexttoken", "")
    if token:
        words = [f"-per-page={options.number('per-page')}", "-page-token", token, name]
        next_page = format_command(call.client.settings, "service info", words)
        warn(f"More results are available. To see the next page, run:\n\n{next_page}")
    return 0


@command(
    "service delete [options] <service> <registration>",
    "Delete a stale service registration. If its task is still running, the service is registered again "
    "within seconds.",
    operands=(2, 2),
)
def delete(call: Call) -> int:
    """Delete a stale service registration."""
    name, identity = call.operand(), call.operand(1)
    call.client.delete(
        f"/v1/service/{escaped(name)}/{escaped(identity)}", doing="deleting service registration"
    )
    say("Successfully deleted service registration")
    return 0


@command(
    "alloc checks [options] <allocation>",
    "Show the latest result of each health check for an allocation's services.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy alloc checks 5f3a9c1e",),
)
def checks(call: Call) -> int:
    """Show an allocation's health checks."""
    alloc = find_alloc(call.client, call.operand())
    results = call.client.get(
        f"/v1/client/allocation/{alloc['ID']}/checks", doing="querying checks"
    )
    if call.formatted(results):
        return 0
    if not results:
        say("No checks found for this allocation")
        return 0
    say(f"Status of {len(results)} Nomad Service Checks")
    for _, check in sorted(
        results.items(), key=lambda item: (item[1]["Service"], item[1]["Check"])
    ):
        say()
        say(
            pairs(
                [
                    ("ID", short(check["ID"], 64 if call.options.on("verbose") else 8)),
                    ("Name", check["Check"]),
                    ("Group", check["Group"]),
                    ("Task", check.get("Task") or "(group)"),
                    ("Service", check["Service"]),
                    ("Status", check["Status"]),
                    ("StatusCode", check.get("StatusCode") or "-"),
                    ("Mode", check["Mode"]),
                    ("Timestamp", stamp(check["Timestamp"] * 1_000_000_000)),
                    ("Output", check["Output"]),
                ]
            )
        )
    return 0


def _tags(tags: list[str] | None) -> str:
    return f"[{','.join(tags or [])}]"


def _address(row: Row) -> str:
    host = f"[{row['Address']}]" if ":" in row["Address"] else row["Address"]
    return f"{host}:{row['Port']}" if row["Port"] else host


def _line(row: Row) -> tuple[str, ...]:
    status = row.get("Status") or "ok"
    ids = (short(row["NodeID"]), short(row["AllocID"]))
    return (row["JobID"], _address(row), _tags(row["Tags"]), *ids, status)


def _details(row: Row) -> str:
    return pairs(
        [
            ("ID", row["ID"]),
            ("Service Name", row["ServiceName"]),
            ("Namespace", row["Namespace"]),
            ("Job ID", row["JobID"]),
            ("Alloc ID", row["AllocID"]),
            ("Node ID", row["NodeID"]),
            ("Datacenter", row["Datacenter"]),
            ("Address", _address(row)),
            ("Tags", _tags(row["Tags"])),
            ("Status", row.get("Status") or "ok"),
        ]
    )
