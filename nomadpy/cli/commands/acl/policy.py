"""The `acl policy` commands, which manage the named rule sets used by tokens and roles."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError, ignoring_status
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.id_lookup import note_hidden
from nomadpy.cli.core.output import pairs, say, section, table, warn
from nomadpy.local.text_input import read_file
lazy from nomadpy.acl.policy import check_rules
lazy from nomadpy.hcl.diagnostics import HclError
lazy from nomadpy.runtime.errors import InvalidRequestError


@command(
    "acl policy apply [options] <name> <path>",
    "Create or replace a policy from a rules file. Use - to read the rules from stdin.\n\n"
    "With -job, or with -namespace alone, the policy applies to the tasks in that job or namespace "
    "through their workload identity.",
    flags=(
        text("description", "A description of the policy.", "text"),
        text("job", "Attach the policy to this job in -namespace.", "id"),
        text("group", "Attach the policy to only this group of the job.", "name"),
        text("task", "Attach the policy to only this task in the group.", "name"),
    ),
    operands=(2, 2),
    examples=('nomadpy acl policy apply -description "Read-only access" readonly readonly.hcl',),
)
def apply(call: Call) -> int:
    """Create or replace a policy."""
    name, path = call.operands
    rules = read_file(path)
    policy = {
        "Name": name,
        "Description": call.options.text("description"),
        "Rules": rules,
        "JobACL": _workload(call),
    }
    action = "writing ACL policy"
    try:
        call.client.put(_path(call), policy, doing=action)
    except ApiError as error:
        if error.code == 400:
            _raise_rule_errors(rules, "standard input" if path == "-" else path, action)
        raise
    say(f'Successfully wrote "{name}" ACL policy!')
    return 0


@command("acl policy info [options] <name>", "Show a policy.", flags=(JSON,), operands=(1, 1))
def info(call: Call) -> int:
    """Show a policy."""
    policy = call.client.get(_path(call), doing="reading ACL policy")
    if call.formatted(policy):
        return 0
    rows = [
        ("Name", policy["Name"]),
        ("Description", policy["Description"]),
        ("Create Index", policy["CreateIndex"]),
        ("Modify Index", policy["ModifyIndex"]),
    ]
    say(pairs(rows))
    workload = policy.get("JobACL")
    if workload:
        names = ("Namespace", "JobID", "Group", "Task")
        section("Associated Workload", pairs([(name, workload[name]) for name in names]))
    section("Rules", policy["Rules"].rstrip())
    return 0


@command("acl policy list [options]", "List policies.", flags=(JSON,))
def list_(call: Call) -> int:
    """List policies."""
    policies = call.client.get("/v1/acl/policies", doing="listing ACL policies")
    if call.formatted(policies):
        return 0
    if not policies:
        say("No policies found")
        note_hidden(call.client, "policies other than its own")
    else:
        say(table("Name|Description", [[p["Name"], p["Description"]] for p in policies]))
    return 0


@command(
    "acl policy self [options]",
    "List the policies attached to the token in NOMAD_TOKEN or -token.",
    flags=(JSON,),
)
def self_(call: Call) -> int:
    """List the policies attached to your token."""
    if not call.wants_data and _is_management(call.client):
        say("This is a management token. It has full access and no policies.")
        return 0
    policies = call.client.get("/v1/acl/policy/self", doing="reading ACL policies")
    if call.formatted(policies):
        return 0
    if not policies:
        say("No policies found")
    else:
        say(table("Name|Job ID|Group Name|Task Name", map(_own_row, policies)))
    return 0


@command(
    "acl policy delete [options] <name>",
    "Delete a policy. Tokens and roles that use it lose its permissions immediately.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a policy."""
    call.client.delete(_path(call), doing="deleting ACL policy")
    say(f"Successfully deleted {call.operand()} policy!")
    roles = _roles_with(call.client, call.operand())
    if roles:
        warn(
            f"These roles still reference the deleted policy: {', '.join(roles)}.\n"
            "Recreate the policy, or run `nomadpy acl role update -no-merge -name NAME -policy POLICY ROLE` "
            "with a -policy for each one that the role should keep."
        )
    return 0


def _roles_with(client: Client, policy: str) -> list[str]:
    """Return the names of the roles visible to the caller that use a policy."""
    try:
        roles = client.get("/v1/acl/roles")
    except ApiError:
        return []
    return sorted(
        role["Name"]
        for role in roles
        if any(link["Name"] == policy for link in role["Policies"] or [])
    )


def _is_management(client: Client) -> bool:
    """Return whether the caller has a management token. A task has a workload identity instead of a token."""
    with ignoring_status(404):
        token = client.get("/v1/acl/token/self", doing="reading token")
        return bool(token["Type"] == "management")
    return False


def _raise_rule_errors(rules: str, name: str, doing: str) -> None:
    """Raise CliError with the errors in rejected rules, adding the file name, which the server does not know."""
    try:
        check_rules(rules, name=name)
    except HclError as problem:
        raise CliError(f"Error {doing}: invalid policy rules.\n{problem.message}") from problem
    except InvalidRequestError as problem:
        raise CliError(f"Error {doing}: {name}: {problem.message}") from problem


def _path(call: Call) -> str:
    return f"/v1/acl/policy/{escaped(call.operand())}"


def _workload(call: Call) -> dict[str, str] | None:
    """Return the workload to attach the policy to. NOMAD_NAMESPACE alone does not attach it."""
    names = {"JobID": "job", "Group": "group", "Task": "task"}
    values = {wire: call.options.text(flag) for wire, flag in names.items()}
    if not any(values.values()) and "namespace" not in call.options.given:
        return None
    return {"Namespace": call.client.settings.namespace or "default", **values}


def _own_row(policy: dict[str, Any]) -> list[str]:
    bound = policy.get("JobACL") or {}
    return [policy["Name"], *(bound.get(name, "") for name in ("JobID", "Group", "Task"))]
