"""Resolves user input to a single object, by ID prefix or by name."""

from collections.abc import Callable
from typing import Any

from nomadpy.api_client.client import Client, Query, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.id_suggestions import known_ids, similar_name
from nomadpy.cli.core.output import say, short, table, warn
lazy from nomadpy.api_client.routes.instances import job_instances

Row = dict[str, Any]
UUID_LENGTH = 36
_FIRST_JOBS = 2
_SHORT_ID_LENGTH = 8


def find_by_prefix(
    client: Client,
    path: str,
    prefix: str,
    what: str,
    columns: str,
    keys: tuple[str, ...],
    named: Callable[[], list[Row]] | None = None,
) -> Row:
    """Return the object whose ID (the first of `keys`) starts with `prefix`. Raises CliError unless exactly one matches.

    `named` returns the objects that have `prefix` as their name. An ID of the length that lists show takes precedence.
    """
    typed, kind = prefix.lower(), what.lower()
    is_hexadecimal = not set(typed) - set("0123456789abcdef-")
    by_id = (
        _with_prefix(client, path, typed, kind, keys[0])
        if is_hexadecimal and len(typed) > 1
        else []
    )
    by_name = named() if named and prefix and not (by_id and len(typed) >= _SHORT_ID_LENGTH) else []
    matches = list({row[keys[0]]: row for row in (*by_name, *by_id)}.values())
    if len(matches) == 1:
        return matches[0]
    if matches:
        length = max(_SHORT_ID_LENGTH, len(typed) + 4 if by_id else 0)
        rows = [
            [
                short(row.get(k), length) if k.endswith("ID") and k != "JobID" else row.get(k)
                for k in keys
            ]
            for row in matches
        ]
        problem = f"Prefix matched multiple {kind}s. Use a longer prefix."
        if by_name:
            reason = "is both a name and an ID prefix" if by_id else f"matches multiple {kind}s"
            problem = f'"{prefix}" {reason}. Use one of these IDs.'
        raise CliError(f"{problem}\n\n{table(columns, rows)}")
    if len(typed) < 2:
        problem = f"{what} ID must contain at least two characters."
    elif is_hexadecimal:
        problem = f'No {kind}(s) with prefix or ID "{prefix}" found.'
    elif named:
        problem = f'No {kind} matches the name "{prefix}".'
    else:
        problem = f'Invalid {kind} ID "{prefix}": IDs contain only 0-9, a-f, and hyphens.'
    raise CliError(
        f"{problem}{similar_name(client, path, prefix)}\n{known_ids(client, path, prefix)}"
    )


def _with_prefix(client: Client, path: str, typed: str, kind: str, key: str) -> list[Row]:
    """List routes match only whole bytes of a UUID, so a trailing odd digit is compared here."""
    sent = typed if len(typed.replace("-", "")) % 2 == 0 else typed.rstrip("-")[:-1]
    # Allocation and evaluation IDs are unique across namespaces.
    query = {"prefix": sent, "namespace": client.settings.namespace or "*"}
    rows = client.get(path, query, doing=f"querying {kind}")
    matches = [row for row in rows if row[key].startswith(typed)]
    return [row for row in matches if row[key] == typed] or matches


def find_by_name(client: Client, kind: str, prefix: str) -> Row:
    """Return the "namespace", "node pool" or "quota" with this name or unique prefix. Raises CliError."""
    path = f"/v1/{kind.replace(' ', '/')}s"
    rows: list[Row] = client.get(path, {"prefix": prefix}, doing=f"retrieving {kind}s")
    matches = [row for row in rows if row["Name"] == prefix] or rows
    if not matches:
        raise CliError(
            f'{kind.capitalize()} "{prefix}" not found. To list {kind}s, run: nomadpy {kind} list'
        )
    if len(matches) > 1:
        raise CliError(f"Prefix matched multiple {kind}s\n\n{name_table(matches)}")
    return matches[0]


def name_table(rows: list[Row]) -> str:
    """Format objects as their names and descriptions."""
    return table("Name|Description", [[row["Name"], row["Description"]] for row in rows])


def rows_named(client: Client, path: str, name: str) -> list[Row]:
    """Return the objects in a list that have this name."""
    return [row for row in client.get(path, doing=f'looking up "{name}"') if row["Name"] == name]


def exact_id(client: Client, path: str, typed: str, key: str = "ID") -> str:
    """Return the ID of the object with this name, or else the input. Raises CliError if several have the name."""
    try:
        rows = [] if len(typed) in (0, UUID_LENGTH) else rows_named(client, path, typed)
    except ApiError:
        return typed  # The request that uses the ID reports the error.
    if len(rows) > 1:
        ids = ", ".join(row[key] for row in rows)
        raise CliError(f'The name "{typed}" is not unique. Use one of these IDs: {ids}')
    return str(rows[0][key]) if rows else typed


def _of_job(client: Client, job_id: str, part: str) -> Any:
    """Return a part of a job in the selected namespace, or None if there is no such job."""
    try:
        return client.get(f"/v1/job/{escaped(job_id)}/{part}", doing="querying job")
    except ApiError as error:
        if error.code == 404 or _may_be_id(job_id):
            return None
        raise


def _instances_of(client: Client, job_id: str) -> list[Row]:
    """Return the allocations of a job in the selected namespace, or none if there is no such job."""
    try:
        return job_instances(client, job_id)
    except ApiError:
        if _may_be_id(job_id):
            return []
        raise


def _may_be_id(typed: str) -> bool:
    """An ID prefix works across namespaces, even with a token that cannot read the selected one."""
    return not set(typed.lower()) - set("0123456789abcdef-")


def current_allocs(rows: list[Row]) -> list[Row]:
    """Return the allocations that have not finished or, if there are none, the newest one."""
    live = [row for row in rows if row["ClientStatus"] in ("pending", "running", "unknown")]
    return live or sorted(rows, key=lambda row: row["CreateIndex"])[-1:]


def find_alloc(
    client: Client, prefix: str, choose: Callable[[list[Row]], list[Row]] = current_allocs
) -> Row:
    """Return the full allocation for an ID prefix, a job name, or a name such as `web.app[0]`.

    `choose` narrows down the allocations that have the name.
    """

    def named() -> list[Row]:
        rows = _instances_of(client, prefix)
        if not rows and prefix.endswith("]") and "." in prefix:
            siblings = _instances_of(client, prefix.rpartition(".")[0])
            rows = [row for row in siblings if row["Name"] == prefix]
        return choose(rows) if rows else []

    stub = find_by_prefix(
        client,
        "/v1/allocations",
        prefix,
        "Allocation",
        "ID|Node ID|Task Group|Desired|Status",
        ("ID", "NodeID", "TaskGroup", "DesiredStatus", "ClientStatus"),
        named,
    )
    alloc: Row = client.get(f"/v1/allocation/{stub['ID']}", doing="querying allocation")
    return alloc


def find_node(client: Client, prefix: str) -> Row:
    """Return a node's stub by ID prefix or full name. The caller handles `self`."""
    return find_by_prefix(
        client,
        "/v1/nodes",
        prefix,
        "Node",
        "ID|DC|Name|Class|Eligibility|Status",
        ("ID", "Datacenter", "Name", "NodeClass", "SchedulingEligibility", "Status"),
        lambda: rows_named(client, "/v1/nodes", prefix),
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
    """Return the full deployment for an ID prefix, or the latest one for a job name."""
    return find_by_prefix(
        client,
        "/v1/deployments",
        prefix,
        "Deployment",
        "ID|Job ID|Job Version|Status",
        ("ID", "JobID", "JobVersion", "Status"),
        lambda: [latest] if (latest := _of_job(client, prefix, "deployment")) else [],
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
    if client.settings.namespace == "*":
        note_hidden(client, "namespaces that it cannot read")


def note_hidden(client: Client, what: str) -> None:
    """Explain a list that the servers filter instead of denying, unless the token sees everything."""
    if client.raw("GET", "/v1/acl/tokens", query={"per_page": 1}).status == 403:
        warn(f"This token does not see {what}. To list its policies, run: nomadpy acl policy self")


def say_no_variables(client: Client, prefix: str, text: str) -> None:
    """Like `say_none`, for a list of variables, which is also empty if the token may not list them."""
    path = f"/v1/var/{escaped(prefix)}~"
    if client.settings.namespace != "*" and client.raw("GET", path).status == 403:
        say(f'Nothing is visible to this token, which cannot read the variables at "{prefix}*"')
    else:
        say_none(client, text)


def matching_jobs(client: Client, prefix: str) -> list[Row]:
    """Return the stubs of the jobs with this ID or, if there are none, with this prefix."""
    query = {"prefix": prefix}
    # A job can have thousands of children, whose IDs start with its own. In one namespace, it is listed before them.
    limit = {} if client.settings.namespace == "*" else {"per_page": _FIRST_JOBS}
    rows: list[Row] = client.get("/v1/jobs", query | limit, doing="querying jobs")
    if exact := [row for row in rows if row["ID"] == prefix]:
        return exact
    if limit and len(rows) == _FIRST_JOBS:
        rows = client.get("/v1/jobs", query, doing="querying jobs")
    return rows


def find_job(client: Client, prefix: str) -> Row:
    """Return a job's stub by exact name, or else by unique prefix."""
    matches = matching_jobs(client, prefix)
    if not matches:
        check_namespace(client)
        raise CliError(
            f'No job(s) with prefix or ID "{prefix}" found{_namespace_note(client)}.'
            f"{similar_name(client, '/v1/jobs', prefix)}\n"
            f"To list jobs, run: {format_command(client.settings, 'job status')}"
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


def _namespace_note(client: Client, query: Query | None = None) -> str:
    name = (query or {}).get("namespace") or client.settings.namespace or "default"
    return "" if name == "*" else f" in namespace {name}"
