"""The `framework` commands, which inspect and tear down frameworks and manage role weights and reservations."""

import re
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import many, text
from nomadpy.cli.core.id_lookup import find_node, say_none
from nomadpy.cli.core.output import duration, pairs, say, section, short, table

Row = dict[str, Any]

_RESOURCES = {"cpu": "CPU", "memory": "MemoryMB", "disk": "DiskMB"}
_AMOUNT = re.compile(r"(cpu|memory|disk)=([0-9]{1,12})")
_WEIGHT = re.compile(r"[0-9]{0,9}\.?[0-9]{1,9}")


@command(
    "framework list [options]", "List frameworks and their shares of the cluster.", flags=(JSON,)
)
def list_(call: Call) -> int:
    """List frameworks."""
    frameworks = call.client.get("/v1/frameworks", doing="retrieving frameworks")
    if call.formatted(frameworks):
        return 0
    rows = [
        [
            framework["ID"],
            framework["Namespace"],
            framework["Role"],
            _state(framework),
            framework["Tasks"],
            _share(framework),
        ]
        for framework in frameworks
    ]
    if rows:
        say(table("ID|Namespace|Role|Status|Tasks|Share", rows))
    else:
        say_none(call.client, "No frameworks")
    return 0


@command(
    "framework status [options] <framework>",
    "Show a framework and its tasks.",
    flags=(JSON,),
    operands=(1, 1),
)
def status(call: Call) -> int:
    """Show a framework and its tasks."""
    path = f"/v1/framework/{escaped(call.operand())}"
    framework = call.client.get(path, doing="retrieving framework")
    tasks = call.client.put(f"{path}/reconcile", {}, doing="retrieving tasks")
    if call.formatted({**framework, "TaskStatuses": tasks}):
        return 0
    basics = [
        ("ID", framework["ID"]),
        ("Namespace", framework["Namespace"]),
        ("Role", framework["Role"]),
        ("Node Pool", framework["NodePool"]),
        ("Status", _state(framework)),
        ("Failover Timeout", duration(framework["FailoverTimeout"])),
        ("Task Size", _size(framework["TaskSize"])),
        ("Used", _size(framework["Used"])),
        ("Offered", _size(framework["Offered"])),
        ("Share", _share(framework)),
    ]
    say(pairs(basics))
    rows = [
        [
            task["TaskID"],
            task["State"],
            short(task["AllocID"]),
            short(task["NodeID"]),
            task["Message"],
        ]
        for task in tasks
    ]
    section("Tasks", table("ID|State|Alloc ID|Node ID|Message", rows) if rows else "No tasks")
    return 0


@command(
    "framework teardown [options] <framework>",
    "Remove a framework and stop all its tasks.",
    operands=(1, 1),
)
def teardown(call: Call) -> int:
    """Remove a framework and stop its tasks."""
    call.client.delete(f"/v1/framework/{escaped(call.operand())}", doing="tearing down framework")
    say(f'Removed framework "{call.operand()}". Its tasks are stopping.')
    return 0


@command(
    "framework role list [options]",
    "List roles with their weights, shares and reservations.",
    flags=(JSON,),
)
def role_list(call: Call) -> int:
    """List roles and their shares."""
    roles = call.client.get("/v1/framework-roles", doing="retrieving roles")
    if call.formatted(roles):
        return 0
    rows = [
        [
            role["Name"],
            f"{role['Weight']:g}",
            _share(role),
            _size(role["Used"]),
            ",".join(role["Namespaces"]),
        ]
        for role in roles
    ]
    say(table("Name|Weight|Share|Used|Open To", rows) if rows else "No roles")
    reserved = [
        [role["Name"], short(reservation["NodeID"]), _size(reservation["Resources"])]
        for role in roles
        for reservation in role["Reservations"]
    ]
    if reserved:
        section("Reservations", table("Role|Node ID|Reserved", reserved))
    return 0


@command(
    "framework role apply [options] <role>",
    "Create or update a role. Settings you omit are unchanged.\n\n"
    "Jobs belong to the role that has the same name as their namespace.",
    flags=(
        text("weight", "The role's fair-share weight. Defaults to 1 for a new role.", "number"),
        many(
            "allow",
            'A namespace whose frameworks can use the role. Use * for all or "" for none. '
            "Replaces the current list.",
            "namespace",
        ),
        many(
            "reserve",
            'Resources to reserve for this role, as NODE:cpu=MHZ,memory=MIB,disk=MIB. Use "" for none. '
            "Replaces the current list.",
            "reservation",
        ),
    ),
    operands=(1, 1),
)
def role_apply(call: Call) -> int:
    """Set a role's weight and reservations."""
    name, options = call.operand(), call.options
    roles = call.client.get("/v1/framework-roles", doing="retrieving roles")
    role: Row = next((row for row in roles if row["Name"] == name), {})
    if "weight" in options.given:
        if not _WEIGHT.fullmatch(options.text("weight")):
            raise CliError(
                f'-weight must be a number such as 2 or 0.5, not "{options.text("weight")}"'
            )
        role["Weight"] = float(options.text("weight"))
    if "allow" in options.given:
        role["Namespaces"] = [namespace for namespace in options.many("allow") if namespace]
    if "reserve" in options.given:
        role["Reservations"] = [
            _reservation(call.client, argument) for argument in options.many("reserve") if argument
        ]
    call.client.put(f"/v1/framework-role/{escaped(name)}", role, doing="applying role")
    say(f'Successfully applied role "{name}"!')
    return 0


@command(
    "framework role delete [options] <role>",
    "Delete a role and its reservations.",
    operands=(1, 1),
)
def role_delete(call: Call) -> int:
    """Delete a role."""
    call.client.delete(f"/v1/framework-role/{escaped(call.operand())}", doing="deleting role")
    say(f'Successfully deleted role "{call.operand()}"!')
    return 0


def _reservation(client: Client, text: str) -> Row:
    node, _, amounts = text.rpartition(":")
    matches = [_AMOUNT.fullmatch(part.strip().lower()) for part in amounts.split(",")]
    if not node or not all(matches):
        raise CliError(
            f'-reserve must be a node and resource amounts, such as node-1:cpu=500,memory=256, not "{text}"'
        )
    resources = {_RESOURCES[match[1]]: int(match[2]) for match in matches if match}
    return {"NodeID": find_node(client, node)["ID"], "Resources": resources}


def _state(framework: Row) -> str:
    if not framework["Connected"]:
        return "disconnected"
    return "connected, offers suppressed" if framework["Suppressed"] else "connected"


def _share(row: Row) -> str:
    return f"{row['Share']:.1%}"


def _size(size: Row | None) -> str:
    if not size or not any(size.values()):
        return ""
    return f"{size['CPU']} MHz, {size['MemoryMB']} MiB memory, {size['DiskMB']} MiB disk"
