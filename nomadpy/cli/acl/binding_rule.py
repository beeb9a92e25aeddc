"""`acl binding-rule ...`: what a login gets."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import escaped
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import UsageError
from nomadpy.cli.flags import Flag, text
from nomadpy.cli.output import pairs, say, stamp_text, table

_FIELDS = {"description": "Description", "selector": "Selector", "bind-type": "BindType"} | {
    "bind-name": "BindName",
    "auth-method": "AuthMethod",
}
_FLAGS = (
    text("description", "What the rule is for.", "text"),
    text(
        "selector",
        """Whom the rule is for, such as '"eng" in list.groups and value.org == acme'; everybody without it.""",
        "expression",
    ),
    text("bind-type", "role, policy, or management, which may do everything.", "type"),
    text("bind-name", "The role or policy; may hold ${value.NAME}, a mapped claim.", "name"),
    text("auth-method", "The auth method whose logins the rule is for.", "name"),
)


@command(
    "acl binding-rule create [options]",
    "Give logins by an auth method a role or policy, or all rights.",
    flags=(*_FLAGS, JSON),
)
def create(call: Call) -> int:
    """Make."""
    missing = [f"-{name}" for name in ("auth-method", "bind-type") if not call.options.text(name)]
    if missing:
        raise UsageError(f"A binding rule needs {' and '.join(missing)}")
    made = call.client.put("/v1/acl/binding-rule", _given(call), doing="creating ACL binding rule")
    return _shown(call, made)


@command(
    "acl binding-rule update [options] <id>",
    "Change a binding rule. What is not given stays; its auth method cannot change.",
    flags=(
        *_FLAGS,
        Flag("no-merge", "Take only what is given, and nothing from the rule as it is."),
        JSON,
    ),
    operands=(1, 1),
)
def update(call: Call) -> int:
    """Change."""
    before: dict[str, Any] = call.client.get(_path(call), doing="reading ACL binding rule")
    if call.options.on("no-merge"):
        before = {"ID": before["ID"], "AuthMethod": before["AuthMethod"]}
    rule = {**before, **_given(call)}
    if rule.get("BindType") == "management" and "bind-name" not in call.options.given:
        rule["BindName"] = ""
    return _shown(call, call.client.put(_path(call), rule, doing="updating ACL binding rule"))


@command(
    "acl binding-rule info [options] <id>",
    "Show a binding rule.",
    flags=(JSON,),
    operands=(1, 1),
)
def info(call: Call) -> int:
    """Show."""
    return _shown(call, call.client.get(_path(call), doing="reading ACL binding rule"))


@command("acl binding-rule list [options]", "List the binding rules.", flags=(JSON,))
def list_(call: Call) -> int:
    """List."""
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
    "Delete a binding rule. Tokens that it gave stay good until they expire.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete."""
    call.client.delete(_path(call), doing="deleting ACL binding rule")
    say(f"ACL binding rule {call.operand()} successfully deleted")
    return 0


def _path(call: Call) -> str:
    return f"/v1/acl/binding-rule/{escaped(call.operand())}"


def _given(call: Call) -> dict[str, str]:
    """The fields that the line names."""
    options = call.options
    return {wire: options.text(flag) for flag, wire in _FIELDS.items() if flag in options.given}


def _shown(call: Call, rule: dict[str, Any]) -> int:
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
