"""The `acl role` commands, which manage named sets of policies."""

from typing import Any

from nomadpy.api_client.client import Client, Query, escaped
from nomadpy.api_client.errors import ApiError, UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.id_lookup import exact_id, note_hidden
from nomadpy.cli.core.output import pairs, say, table

_NAME = text("name", "The role name. Can contain letters, digits, and dashes.", "name")
_DESCRIPTION = text("description", "A description of the role.", "text")
_POLICY = many("policy", "A policy to attach to the role. Can be repeated.", "name")


@command(
    "acl role create [options]",
    "Create a role. Its policies must already exist.",
    flags=(_NAME, _DESCRIPTION, _POLICY, JSON),
    examples=("nomadpy acl role create -name developers -policy readonly",),
)
def create(call: Call) -> int:
    """Create a role."""
    role = _role_from_flags(call)
    created = call.client.put("/v1/acl/role", role, doing="creating ACL role")
    if not call.formatted(created):
        _show(created)
    return 0


@command(
    "acl role update [options] <id>",
    "Update a role's name or description, or attach more policies to it.",
    flags=(
        _NAME,
        _DESCRIPTION,
        _POLICY,
        Flag("no-merge", "Replace the role instead of merging with its current settings."),
        JSON,
    ),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Update a role."""
    options = call.options
    role = call.client.get(_path(call), doing="reading ACL role")
    if options.on("no-merge"):
        role = {"ID": role["ID"], **_role_from_flags(call)}
    else:
        if not any(name in options.given for name in ("name", "description", "policy")):
            raise UsageError("Nothing to update. Specify -name, -description, or -policy.")
        role["Name"] = options.text("name") or role["Name"]
        role["Description"] = options.text("description") or role["Description"]
        role["Policies"] = (role["Policies"] or []) + _links(call)
    changed = call.client.put(_path(call), role, doing="updating ACL role")
    if not call.formatted(changed):
        _show(changed)
    return 0


@command(
    "acl role info [options] <id>",
    "Show a role.",
    flags=(Flag("by-name", "Look up the role by name instead of ID."), JSON),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show a role."""
    by_name = call.options.on("by-name")
    path = f"/v1/acl/role/name/{escaped(call.operand())}" if by_name else _path(call)
    role = call.client.get(path, doing="reading ACL role")
    if not call.formatted(role):
        _show(role, _missing(call.client, [role]))
    return 0


@command("acl role list [options]", "List roles.", flags=(JSON,))
def list_(call: Call) -> int:
    """List roles."""
    roles = call.client.get("/v1/acl/roles", doing="listing ACL roles")
    if call.formatted(roles):
        return 0
    if not roles:
        say("No ACL roles found")
        note_hidden(call.client, "roles other than its own")
    else:
        missing = _missing(call.client, roles)
        rows = [[r["ID"], r["Name"], r["Description"], _policies(r, missing)] for r in roles]
        say(table("ID|Name|Description|Policies", rows))
    return 0


@command(
    "acl role delete [options] <id>",
    "Delete a role. Tokens that use it lose its permissions immediately.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a role."""
    call.client.delete(_path(call), doing="deleting ACL role")
    say(f"ACL role {call.operand()} successfully deleted")
    return 0


def _path(call: Call) -> str:
    role_id = exact_id(call.client, "/v1/acl/roles", call.operand())
    return f"/v1/acl/role/{escaped(role_id)}"


def _links(call: Call) -> list[dict[str, str]]:
    return [{"Name": name} for name in call.options.many("policy")]


def _role_from_flags(call: Call) -> dict[str, Any]:
    """Build a complete role from the flags. Raises UsageError if a required flag is missing."""
    name, policies = call.options.text("name"), _links(call)
    if not name or not policies:
        raise UsageError("A role requires -name and at least one -policy")
    return {"Name": name, "Description": call.options.text("description"), "Policies": policies}


def _names(role: dict[str, Any]) -> list[str]:
    return sorted(link["Name"] for link in role["Policies"] or [])


def _missing(client: Client, roles: list[dict[str, Any]]) -> frozenset[str]:
    """Return the roles' policies that no longer exist. Anyone who can read a role can list its policies."""
    referenced = frozenset(name for role in roles for name in _names(role))
    # If a policy has exactly this name, it is the first with the prefix.
    queries: list[Query] = [{"prefix": name, "per_page": 1} for name in sorted(referenced)]
    if len(roles) > 1:
        queries = [{}]
    try:
        policies = [row for query in queries for row in client.get("/v1/acl/policies", query)]
    except ApiError:
        return frozenset()
    return referenced - {policy["Name"] for policy in policies}


def _policies(role: dict[str, Any], missing: frozenset[str]) -> str:
    return ", ".join(f"{n} (does not exist)" if n in missing else n for n in _names(role))


def _show(role: dict[str, Any], missing: frozenset[str] = frozenset()) -> None:
    say(
        pairs(
            [
                ("ID", role["ID"]),
                ("Name", role["Name"]),
                ("Description", role["Description"]),
                ("Policies", _policies(role, missing)),
                ("Create Index", role["CreateIndex"]),
                ("Modify Index", role["ModifyIndex"]),
            ]
        )
    )
