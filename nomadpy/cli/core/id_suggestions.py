"""Suggests existing IDs and names when the one the user typed matches nothing."""

import re
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.output import short
from nomadpy.runtime.printable import one_line
lazy from nomadpy.hcl.suggest import did_you_mean

_NAMED = 5
_MAX_COMPARED = 1000
_RUNNING = 'ClientStatus == "running"'


class _Source(NamedTuple):
    """How to list one object type: its label, list command, display field, filter, and sort order."""

    kind: str
    command: str
    name: str
    chosen: str | None = None
    by_time: bool = True


_SOURCES = {
    "/v1/allocations": _Source("Running", "job status", "Name", _RUNNING),
    "/v1/nodes": _Source("Nodes", "node status", "Name", by_time=False),
    "/v1/evaluations": _Source("Most recent", "eval list", "JobID"),
    "/v1/deployments": _Source("Most recent", "deployment list", "JobID"),
    "/v1/recommendations": _Source(
        "Recommendations", "recommendation list", "JobID", by_time=False
    ),
    "/v1/acl/tokens": _Source("Tokens", "acl token list", "Name", by_time=False),
}


def known_ids(client: Client, path: str, typed: str) -> str:
    """Return a line with the most recent IDs and the command that lists them all. `typed` is the user's input."""
    source = _SOURCES[path]
    hint = f"To list them, run: {format_command(client.settings, source.command)}"
    if path == "/v1/allocations" and re.fullmatch(r"[\w./-]+", typed):
        # A job name in place of an allocation ID probably means one of that job's allocations.
        job_source = source._replace(chosen=f'JobID == "{typed}" and {_RUNNING}')
        if rows := _recent_rows(client, path, job_source):
            return f'Running allocations of job "{typed}": {_format_ids(rows, source)}'
    rows = _recent_rows(client, path, source)
    return f"{source.kind}: {_format_ids(rows, source)}. {hint}" if rows else hint


def similar_name(client: Client, path: str, typed: str) -> str:
    """Return a sentence, with a leading space, about the node or job that the user may have meant, or ""."""
    is_node = path == "/v1/nodes"
    if not is_node and path not in ("/v1/jobs", "/v1/allocations", "/v1/deployments"):
        return ""
    try:
        query = {"namespace": "*", "per_page": _MAX_COMPARED}
        rows = client.get(path if is_node else "/v1/jobs", query) or []
    except CliError:
        return ""  # do not mask the original error
    if is_node:
        return one_line(f" {did_you_mean(typed, (row['Name'] for row in rows))}".rstrip())
    selected = client.settings.namespace or "default"
    names = [row["ID"] for row in rows if row["Namespace"] == selected]
    if typed in names:
        explain = format_command(client.settings, "job status", [typed])
        return f" The job has none. For the reason, run: {explain}"
    if others := [row["Namespace"] for row in rows if row["ID"] == typed]:
        return one_line(
            f" To use the job in another namespace, add -namespace {' or '.join(others)}"
        )
    return one_line(f" {did_you_mean(typed, names)}".rstrip())


def _recent_rows(client: Client, path: str, source: _Source) -> list[dict[str, Any]]:
    query = {
        "namespace": client.settings.namespace or "*",
        "per_page": _NAMED,
        "filter": source.chosen,
        "reverse": source.by_time or None,
    }
    try:
        rows = client.get(path, query)
    except CliError:
        return []  # do not mask the original error
    return rows or []


def _format_ids(rows: list[dict[str, Any]], source: _Source) -> str:
    return ", ".join(
        f"{short(row.get('ID') or row['AccessorID'])} ({one_line(str(row[source.name]))})"
        for row in rows
    )
