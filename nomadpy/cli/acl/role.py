"""`acl role ...`: policies under one name, for tokens."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import Client, escaped
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import ApiError, UsageError
from nomadpy.cli.flags import Flag, many, text
from nomadpy.cli.output import pairs, say, table

_NAME = text("name", "The name: letters, digits and dashes.", "name")
_DESCRIPTION = text("description", "What the role is for.", "text")
_POLICY = many("policy", "A policy that the role has; may be given several times.", "name")


@command(
    "acl role create [options]",
    "Make a role. Its policies must exist.",
    flags=(_NAME, _DESCRIPTION, _POLICY, JSON),
    examples=("nomadpy acl role create -name developers -policy readonly",),
)
def create(call: Call) -> int:
    """Make."""
    role = _described(call)
    made = call.client.put("/v1/acl/role", role, doing="creating ACL role")
    if not call.formatted(made):
        _show(made)
    return 0


@command(
    "acl role update [options] <id>",
    "Change a role: its name, its description, or the policies that it has besides those before.",
    flags=(
        _NAME,
        _DESCRIPTION,
        _POLICY,
        Flag("no-merge", "Replace the whole role by what is given."),
        JSON,
    ),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Change."""
    options = call.options
    role = call.client.get(_path(call), doing="reading ACL role")
    if options.on("no-merge"):
        role = {"ID": role["ID"], **_described(call)}
    else:
        if not any(name in options.given for name in ("name", "description", "policy")):
            raise UsageError("Nothing is to be changed: give -name, -description or -policy")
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
    flags=(Flag("by-name", "The argument is the role's name."), JSON),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show."""
    path = _path(call)
    if call.options.on("by-name"):
        path = f"/v1/acl/role/name/{escaped(call.operand())}"
    role = call.client.get(path, doing="reading ACL role")
    if not call.formatted(role):
        _show(role, _missing(call.client, [role]))
    return 0


@command("acl role list [options]", "List roles.", flags=(JSON,))
def list_(call: Call) -> int:
    """List."""
    roles = call.client.get("/v1/acl/roles", doing="listing ACL roles")
    if call.formatted(roles):
        return 0
    if not roles:
        say("No ACL roles found")
    else:
        missing = _missing(call.client, roles)
        rows = [[r["ID"], r["Name"], r["Description"], _policies(r, missing)] for r in roles]
        say(table("ID|Name|Description|Policies", rows))
    return 0


@command(
    "acl role delete [options] <id>",
    "Delete a role. Tokens that have it lose its rights at once.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete."""
    call.client.delete(_path(call), doing="deleting ACL role")
    say(f"ACL role {call.operand()} successfully deleted")
    return 0


def _path(call: Call) -> str:
    return f"/v1/acl/role/{escaped(call.operand())}"


def _links(call: Call) -> list[dict[str, str]]:
    return [{"Name": name} for name in call.options.many("policy")]


def _described(call: Call) -> dict[str, Any]:
    """A whole role. Raises UsageError when the line says too little for one."""
    name, policies = call.options.text("name"), _links(call)
    if not name or not policies:
        raise UsageError("A role has a name and policies: give -name and at least one -policy")
    return {"Name": name, "Description": call.options.text("description"), "Policies": policies}


def _names(role: dict[str, Any]) -> list[str]:
    return sorted(link["Name"] for link in role["Policies"] or [])


def _missing(client: Client, roles: list[dict[str, Any]]) -> frozenset[str]:
    """The policies of roles that do not exist any more. Whoever may see a role sees its policies in the list."""
    named = frozenset(name for role in roles for name in _names(role))
    try:
        return named - {policy["Name"] for policy in client.get("/v1/acl/policies")}
    except ApiError:
        return frozenset()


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
