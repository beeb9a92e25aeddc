"""The `ingress middleware` commands."""

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.id_lookup import say_no_variables
from nomadpy.cli.core.output import say, stamp, table
from nomadpy.models.network.middleware import DEFINITION_ITEM, DEFINITIONS, Middleware, plain_name
lazy from nomadpy.cli.commands.ingress.definitions import read_definitions


@command(
    "ingress middleware apply [options] <file>",
    "Create or replace named middleware in the namespace. Routes that use it change immediately. The file has HCL blocks such "
    'as middleware "office" { allow = ["10.0.0.0/8"] }. From a .yml, .yaml or .toml file, Traefik\'s http.middlewares section is read.',
    operands=(1, 1),
    examples=("nomadpy ingress middleware apply middleware.hcl",),
)
def apply(call: Call) -> int:
    """Define named middleware."""
    for name, blocks in read_definitions(call.operand()).items():
        define(call.client, name, blocks)
    return 0


@command(
    "ingress middleware list [options]",
    f"List named middleware and the services that use it. Each is stored in the variable {DEFINITIONS}NAME.",
    flags=(JSON,),
)
def list_(call: Call) -> int:
    """List named middleware."""
    variables = (
        call.client.get("/v1/vars", {"prefix": DEFINITIONS}, doing="listing middleware") or []
    )
    users = _users(call.client)
    entries = [
        {
            "Name": (name := variable["Path"].removeprefix(DEFINITIONS)),
            "Namespace": variable["Namespace"],
            "Services": sorted(users.get((variable["Namespace"], name), ())),
            "ModifyTime": variable["ModifyTime"],
        }
        for variable in variables
    ]
    if not call.formatted(entries):
        rows = [
            [row["Name"], row["Namespace"], ", ".join(row["Services"]), stamp(row["ModifyTime"])]
            for row in entries
        ]
        if rows:
            say(table("Name|Namespace|Services|Updated", rows))
        else:
            say_no_variables(call.client, DEFINITIONS, "No middleware found")
    return 0


@command(
    "ingress middleware delete [options] <name>",
    "Delete named middleware that no route uses.",
    flags=(Flag("force", "Delete it even if routes use it. They then respond with 503."),),
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete named middleware."""
    name = plain_name(call.operand())
    variable = call.client.get(_path(name), doing=f'reading middleware "{name}"')
    services = _users(call.client).get((variable["Namespace"], name))
    if services and not call.options.on("force"):
        raise CliError(
            f'Middleware "{name}" is used by {", ".join(sorted(services))}. Remove it from those services first.'
        )
    call.client.delete(_path(name), doing="deleting middleware")
    say(f'Deleted middleware "{name}"')
    return 0


def define(client: Client, name: str, blocks: list[Middleware]) -> None:
    """Store named middleware."""
    items = {DEFINITION_ITEM: msgspec.json.encode(blocks).decode()}
    client.put(_path(name), {"Items": items}, doing=f'applying middleware "{name}"')
    say(f'Applied middleware "{name}"')


def _users(client: Client) -> dict[tuple[str, str], set[str]]:
    """Return service names by namespace and middleware."""
    users: dict[tuple[str, str], set[str]] = {}
    for route in client.get("/v1/ingress/routes", doing="listing routes"):
        for name in route.get("Middleware") or ():
            users.setdefault((route["Namespace"], name), set()).add(route["Service"])
    return users


def _path(name: str) -> str:
    return f"/v1/var/{DEFINITIONS}{escaped(name)}"
