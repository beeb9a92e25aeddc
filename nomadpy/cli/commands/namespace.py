"""The `namespace` commands."""

import os
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, UsageError, ignoring_status
from nomadpy.cli.commands import namespace_team
from nomadpy.cli.core.command import JSON, TEMPLATE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_by_name, name_table
from nomadpy.cli.core.output import pairs, say, say_json, section, warn
from nomadpy.local.specs import schemas
from nomadpy.local.specs.spec_file import read_spec

Row = dict[str, Any]

_RULE_FIELDS = (
    "Capabilities",
    "HostNameConfiguration",
    "NodePoolConfiguration",
    "PortConfiguration",
    "Team",
)


@command(
    "namespace apply [options] <input>",
    "Create or update a namespace.\n\n"
    "The input is an HCL or JSON specification file, - for stdin, or a namespace name. "
    "With a name, settings without a flag are unchanged.",
    flags=(
        *namespace_team.FLAGS,
        text("quota", 'The quota to attach to the namespace. Use "" to detach it.', "quota"),
        text("description", "A description of the namespace.", "text"),
        text(
            "shared-with",
            "The namespaces that can resolve this one's Consul service names and read its KV keys, "
            'separated by commas. Use "*" for all namespaces, or "" to stop sharing.',
            "namespaces",
        ),
        Flag(
            "adopt-history",
            "Give the namespace the usage history and volume backups of an earlier one with the same name.",
        ),
        Flag("json", "Parse the file as JSON. The format is detected automatically by default."),
    ),
    operands=(1, 1),
    examples=(
        'nomadpy namespace apply -description "Staging environment" staging',
        "nomadpy namespace apply -team shop",
    ),
)
def apply(call: Call) -> int:
    """Create or update a namespace."""
    values, operand = call.options.given, call.operand()
    if operand == "-" or os.path.isfile(operand):
        if any(flag in values for flag in ("quota", "description", "shared-with")):
            raise UsageError(
                "-quota, -description, and -shared-with cannot be used with a specification file. Set them in the file instead."
            )
        namespace = read_spec(operand, schemas.NAMESPACE)
    else:
        namespace = _known(call.client, operand) or {"Name": operand}
        for flag, name in (("quota", "Quota"), ("description", "Description")):
            if flag in values:
                namespace[name] = call.options.text(flag)
        if "shared-with" in values:
            names = (name.strip() for name in call.options.text("shared-with").split(","))
            namespace["SharedWith"] = [name for name in names if name]
    if call.options.on("adopt-history"):
        namespace["HistoryStart"] = 0
    namespace_team.apply_flags(call.options, namespace)
    former = _readable(call.client, str(namespace.get("Name")))
    call.client.put("/v1/namespace", namespace, doing="applying namespace")
    is_team = namespace.get("Team") is not None and namespace["Team"].get("Enabled", True)
    team = namespace_team.stored_team(call.client, namespace["Name"]) if is_team else None
    say(f'Successfully applied namespace "{namespace.get("Name")}"!')
    if team:
        namespace_team.report(call.client, team)
    elif namespace.get("Team") is not None:
        say("It is not a team namespace, so the restrictions for teams do not apply to it.")
    if (shared := namespace.get("SharedWith")) and shared != former.get("SharedWith"):
        readers = "every namespace" if "*" in shared else ", ".join(shared)
        warn(f"Tasks in {readers} can read all of this namespace's KV keys.")
    current = former and _readable(call.client, namespace["Name"])
    if current and any(former.get(field) != current.get(field) for field in _RULE_FIELDS):
        warn(
            "The new rules apply when a job is submitted. Running jobs that break them keep running."
        )
    return 0


def _readable(client: Client, name: str) -> Row:
    """Return the stored namespace, or {} if it is new or cannot be read."""
    try:
        return _known(client, name) or {}
    except ApiError:
        return {}


@command(
    "namespace delete [options] <namespace>",
    "Delete a namespace. It must have no running jobs, volumes, or variables.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a namespace."""
    name = call.operand()
    call.client.delete(f"/v1/namespace/{escaped(name)}", doing="deleting namespace")
    say(f'Successfully deleted namespace "{name}"!')
    warn(
        "ACL policies that name it also apply to a new namespace with that name, so delete them before you reuse it."
    )
    return 0


@command("namespace list [options]", "List namespaces.", flags=(JSON,))
def list_(call: Call) -> int:
    """List namespaces."""
    rows = call.client.get("/v1/namespaces", doing="retrieving namespaces")
    if not call.formatted(rows):
        say(name_table(rows))
    return 0


@command(
    "namespace inspect [options] <namespace>",
    "Print a namespace as JSON.",
    flags=(TEMPLATE,),
    operands=(1, 1),
)
def inspect(call: Call) -> int:
    """Print a namespace as JSON."""
    namespace = find_by_name(call.client, "namespace", call.operand())
    if not call.formatted(namespace):
        say_json(namespace)
    return 0


@command(
    "namespace status [options] <namespace>",
    "Show a namespace's rules and quota usage.",
    flags=(JSON,),
    operands=(1, 1),
)
def status(call: Call) -> int:
    """Show a namespace."""
    namespace = find_by_name(call.client, "namespace", call.operand())
    if call.formatted(namespace):
        return 0
    basics = [
        ("Name", namespace["Name"]),
        ("Description", namespace["Description"]),
        ("Quota", namespace["Quota"]),
    ]
    if namespace.get("SharedWith"):
        basics.append(("Shared With", ", ".join(namespace["SharedWith"])))
    if team := namespace.get("Team"):
        basics.append(("Team", f"yes, with up to {team['MaxProcesses']} processes per task"))
    say(pairs(basics))
    if namespace["Meta"]:
        section("Metadata", pairs(sorted(namespace["Meta"].items())))
    rules = [
        *_rules(namespace["Capabilities"], _CAPABILITIES),
        *_rules(namespace["NodePoolConfiguration"], _POOLS),
        *_claim_rules(namespace.get("PortConfiguration"), "Ports"),
        *_claim_rules(namespace.get("HostNameConfiguration"), "Host Names"),
    ]
    if rules:
        section("Rules", pairs(rules))
    if namespace["Quota"]:
        from nomadpy.cli.commands.quota import show_limits

        path = f"/v1/quota/{escaped(namespace['Quota'])}"
        try:
            show_limits(call.client, call.client.get(path, doing="retrieving quota"))
        except ApiError as error:
            if error.code != 403:
                raise
            section("Quota Limits", f"Not shown. {error.advice}")
    return 0


_CAPABILITIES = {
    "EnabledTaskDrivers": "Task Drivers Allowed",
    "DisabledTaskDrivers": "Task Drivers Forbidden",
    "EnabledNetworkModes": "Network Modes Allowed",
    "DisabledNetworkModes": "Network Modes Forbidden",
}
_POOLS = {
    "Default": "Default Node Pool",
    "Allowed": "Node Pools Allowed",
    "Denied": "Node Pools Forbidden",
}


def _rules(config: Row | None, names: dict[str, str]) -> list[tuple[str, str]]:
    rules: list[tuple[str, str]] = []
    for key, name in names.items():
        value = (config or {}).get(key)
        if value:
            rules.append((name, value if isinstance(value, str) else ", ".join(value)))
    return rules


def _claim_rules(config: Row | None, kind: str) -> list[tuple[str, str]]:
    rules = _rules(config, {"Allowed": f"{kind} Allowed", "Denied": f"{kind} Forbidden"})
    allows_none = config is not None and config.get("Allowed") == []
    return [(f"{kind} Allowed", "<none>"), *rules] if allows_none else rules


def _known(client: Client, name: str) -> Row | None:
    with ignoring_status(404):
        namespace: Row = client.get(f"/v1/namespace/{escaped(name)}", doing="looking up namespace")
        return namespace
    return None
