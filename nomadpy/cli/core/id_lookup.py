"""Resolves user input to a single object, by ID prefix or by job name."""

from __future__ import annotations

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.id_suggestions import known_ids
from nomadpy.cli.core.output import say, short, table

Row = dict[str, Any]
UUID_LENGTH = 36


def find_by_prefix(
    client: Client, path: str, prefix: str, what: str, columns: str, keys: tuple[str, ...]
) -> Row:
    """Return the object whose ID (the first of `keys`) starts with `prefix`. Raises CliError unless exactly one matches.

    List routes match only whole bytes of a UUID, so a trailing odd digit is compared here.
    """
    typed = prefix.lower()
    if len(typed) < 2:
        raise CliError(
            f"{what} ID must contain at least two characters.\n{known_ids(client, path, prefix)}"
        )
    if set(typed) - set("0123456789abcdef-"):
        raise CliError(
            f'Invalid {what.lower()} ID "{prefix}": IDs contain only 0-9, a-f, and hyphens.\n'
            f"{known_ids(client, path, prefix)}"
        )
    hexadecimal = typed.replace("-", "")
    sent = typed if len(hexadecimal) % 2 == 0 else typed.rstrip("-")[:-1]
    # Allocation and evaluation IDs are unique across namespaces.
    rows: list[Row] = client.get(
        path,
        {"prefix": sent, "namespace": client.settings.namespace or "*"},
        doing=f"querying {what.lower()}",
    )
    matches = [row for row in rows if row[keys[0]].startswith(typed)]
    exact = [row for row in matches if row[keys[0]] == typed]
    if exact:
        return exact[0]
    if not matches:
        raise CliError(
            f'No {what.lower()}(s) with prefix or ID "{prefix}" found.\n{known_ids(client, path, prefix)}'
        )
    if len(matches) > 1:
        length = max(8, len(typed) + 4)
        lines = table(
            columns, [[short(str(row.get(k, "")), length) for k in keys] for row in matches]
        )
        raise CliError(f"Prefix matched multiple {what.lower()}s. Use a longer prefix.\n\n{lines}")
    return matches[0]


def find_alloc(client: Client, prefix: str) -> Row:
    """Return the full allocation for an ID prefix."""
    stub = find_by_prefix(
        client,
        "/v1/allocations",
        prefix,
        "Allocation",
        "ID|Node ID|Task Group|Desired|Status",
        ("ID", "NodeID", "TaskGroup", "DesiredStatus", "ClientStatus"),
    )
    alloc: Row = client.get(f"/v1/allocation/{stub['ID']}", doing="querying allocation")
    return alloc


def find_node(client: Client, prefix: str) -> Row:
    """Return a node's stub by ID prefix or full name. The caller handles `self`."""
    if set(prefix.lower()) - set("0123456789abcdef-"):
        rows = client.get("/v1/nodes", doing="querying node")
        by_name: list[Row] = [row for row in rows if row["Name"] == prefix]
        if len(by_name) == 1:
            return by_name[0]
    return find_by_prefix(
        client,
        "/v1/nodes",
        prefix,
        "Node",
        "ID|DC|Name|Class|Eligibility|Status",
        ("ID", "Datacenter", "Name", "NodeClass", "SchedulingEligibility", "Status"),
    )


def full_node_id(client: Client, prefix: str) -> str:
    """Expand a node's ID prefix or name. A full ID is not looked up, so it needs no permission to read nodes."""
    return prefix if len(prefix) in (0, UUID_LENGTH) else str(find_node(client, prefix)["ID"])


def find_eval(client: Client, prefix: str) -> Row:
    """Return the full evaluation for an ID prefix."""
    stub = find_by_prefix(
        client,
        "/v1/evaluations",
        prefix,
        "Evaluation",
        "ID|Priority|Triggered By|Status",
        ("ID", "Priority", "TriggeredBy", "Status"),
    )
    evaluation: Row = client.get(f"/v1/evaluation/{stub['ID']}", doing="querying evaluation")
    return evaluation


def find_deployment(client: Client, prefix: str) -> Row:
    """Return the full deployment for an ID prefix."""
    return find_by_prefix(
        client,
        "/v1/deployments",
        prefix,
        "Deployment",
        "ID|Job ID|Job Version|Status",
        ("ID", "JobID", "JobVersion", "Status"),
    )


def check_namespace(client: Client) -> None:
    """Raise CliError if the selected namespace does not exist. Call this when a list is empty."""
    name = client.settings.namespace
    if name in ("", "*", "default"):
        return
    if client.raw("GET", f"/v1/namespace/{escaped(name)}").status != 404:
        # Either it exists, or the caller lacks permission to check.
        return
    try:
        known = [row["Name"] for row in client.get("/v1/namespaces")]
    except ApiError:
        return
    if name not in known:
        from nomadpy.hcl.suggest import did_you_mean

        hint = did_you_mean(name, known) or "To list namespaces, run: nomadpy namespace list"
        raise CliError(f'Namespace "{name}" not found. {hint}')


def say_none(client: Client, text: str) -> None:
    """Report an empty list, or raise CliError if the namespace does not exist."""
    check_namespace(client)
    say(text)


def find_job(client: Client, prefix: str) -> Row:
    """Return a job's stub by exact name, or else by unique prefix."""
    rows: list[Row] = client.get("/v1/jobs", {"prefix": prefix}, doing="querying jobs")
    exact = [row for row in rows if row["ID"] == prefix]
    matches = exact or rows
    if not matches:
        check_namespace(client)
        raise CliError(
            f'No job(s) with prefix or ID "{prefix}" found{_namespace_note(client)}.\n'
            f"To list jobs, run: {proposed(client.settings, 'job status')}"
        )
    if len(matches) > 1:
        lines = table(
            "ID|Namespace|Type|Status",
            [[r["ID"], r["Namespace"], r["Type"], r["Status"]] for r in matches],
        )
        raise CliError(f"Prefix matched multiple jobs\n\n{lines}")
    return matches[0]


def in_namespace(row: Row) -> dict[str, str]:
    """Return the query parameters for reading the object behind a stub."""
    return {"namespace": row.get("Namespace", "default")}


def _namespace_note(client: Client) -> str:
    name = client.settings.namespace or "default"
    return "" if name == "*" else f" in namespace {name}"
