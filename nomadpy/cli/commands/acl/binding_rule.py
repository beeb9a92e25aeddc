"""The `acl binding-rule` commands, which map logins to roles and policies."""

from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.cli.commands.acl.auth_method import TOKENS_REMAIN
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import pairs, say, stamp_text, table, warn

_FIELDS = {"description": "Description", "selector": "Selector", "bind-type": "BindType"} | {
    "bind-name": "BindName",
    "auth-method": "AuthMethod",
}
_FLAGS = (
    text("description", "A description of the rule.", "text"),
    text(
        "selector",
        'An expression that selects the users the rule applies to, such as \'"eng" in list.groups and '
        "value.org == acme'. Defaults to all users.",
        "expression",
    ),
    text("bind-type", "What the rule grants: role, policy, or management (full access).", "type"),
    text("bind-name", "The role or policy to grant. Use ${value.NAME} for a mapped claim.", "name"),
    text("auth-method", "The auth method the rule applies to.", "name"),
)


@command(
    "acl binding-rule create [options]",
    "Create a binding rule, which grants a role, a policy, or management access to users who log in with "
    "an auth method.",
    flags=(*_FLAGS, JSON),
)
def create(call: Call) -> int:
    """Create a binding rule."""
    missing = [f"-{name}" for name in ("auth-method", "bind-type") if not call.options.text(name)]
    if missing:
        raise UsageError(f"Missing required flags: {' and '.join(missing)}")
    created = call.client.put(
        "/v1/acl/binding-rule", _fields_from_flags(call), doing="creating ACL binding rule"
    )
    return _show(call, created)


@command(
    "acl binding-rule update [options] <id>",
    "Update a binding rule. Settings you omit are unchanged. You cannot change the rule's auth method.",
    flags=(
        *_FLAGS,
        Flag("no-merge", "Replace the rule instead of merging with its current settings."),
        JSON,
    ),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Update a binding rule."""
    before: dict[str, Any] = call.client.get(_path(call), doing="reading ACL binding rule")
    if call.options.on("no-merge"):
        before = {"ID": before["ID"], "AuthMethod": before["AuthMethod"]}
    rule = {**before, **_fields_from_flags(call)}
    if rule.get("BindType") == "management" and "bind-name" not in call.options.given:
        rule["BindName"] = ""
    return _show(call, call.client.put(_path(call), rule, doing="updating ACL binding rule"))


@command(
    "acl binding-rule info [options] <id>",
    "Show a binding rule.",
    flags=(JSON,),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show a binding rule."""
    return _show(call, call.client.get(_path(call), doing="reading ACL binding rule"))


@command("acl binding-rule list [options]", "List binding rules.", flags=(JSON,))
def list_(call: Call) -> int:
    """List binding rules."""
    rules = call.client.get("/v1/acl/binding-rules", doing="listing ACL binding rules")
    if call.formatted(rules):
        return 0
    if not rules:
        say("No ACL binding rules found")
    else:
        rows = [[rule["ID"], rule["Description"], rule["AuthMethod"]] for rule in rules]
        say(table("ID|Description|Auth Method", rows))
    return 0


@command(
    "acl binding-rule delete [options] <id>",
    "Delete a binding rule. Tokens issued under it remain valid until they expire.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a binding rule."""
    call.client.delete(_path(call), doing="deleting ACL binding rule")
    say(f"ACL binding rule {call.operand()} successfully deleted")
    warn(TOKENS_REMAIN)
    return 0


def _path(call: Call) -> str:
    return f"/v1/acl/binding-rule/{escaped(call.operand())}"


def _fields_from_flags(call: Call) -> dict[str, str]:
    """Return the fields set on the command line."""
    options = call.options
    return {wire: options.text(flag) for flag, wire in _FIELDS.items() if flag in options.given}


def _show(call: Call, rule: dict[str, Any]) -> int:
    if call.formatted(rule):
        return 0
    rows = [
        ("ID", rule["ID"]),
        ("Description", rule["Description"]),
        ("Auth Method", rule["AuthMethod"]),
        ("Selector", rule["Selector"]),
        ("Bind Type", rule["BindType"]),
        ("Bind Name", rule["BindName"]),
        ("Create Time", stamp_text(rule["CreateTime"])),
        ("Modify Time", stamp_text(rule["ModifyTime"])),
        ("Create Index", rule["CreateIndex"]),
        ("Modify Index", rule["ModifyIndex"]),
    ]
    say(pairs(rows))
    return 0
