"""Say which ids there are, after one that names nothing."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from nomadpy.cli.client import Client
from nomadpy.cli.errors import CliError
from nomadpy.cli.hints import proposed
from nomadpy.cli.output import short
from nomadpy.printable import one_line

_NAMED = 5
_RUNNING = 'ClientStatus == "running"'


class _Source(NamedTuple):
    """A list: what it has, the command that shows it, the field that tells, a filter, and whether the newest come last."""

    kind: str
    command: str
    name: str
    chosen: str | None = None
    by_time: bool = True


_SOURCES = {
    "/v1/allocations": _Source("Running", "job status", "Name", _RUNNING),
    "/v1/nodes": _Source("Nodes", "node status", "Name", by_time=False),
    "/v1/evaluations": _Source("The newest", "eval list", "JobID"),
    "/v1/deployments": _Source("The newest", "deployment list", "JobID"),
    "/v1/recommendations": _Source(
        "Recommendations", "recommendation list", "JobID", by_time=False
    ),
    "/v1/acl/tokens": _Source("Tokens", "acl token list", "Name", by_time=False),
}


def known_ids(client: Client, path: str, typed: str) -> str:
    """One line with the newest few of a list, and the command that shows all of it. typed: what was asked for."""
    source = _SOURCES[path]
    see = f"See them with: {proposed(client.settings, source.command)}"
    if path == "/v1/allocations" and re.fullmatch(r"[\w./-]+", typed):
        # Whoever types the name of a job where an allocation belongs means one of its own.
        own = source._replace(chosen=f'JobID == "{typed}" and {_RUNNING}')
        if rows := _few(client, path, own):
            return f'Of job "{typed}" there runs: {_named(rows, source)}'
    rows = _few(client, path, source)
    return f"{source.kind}: {_named(rows, source)}. {see}" if rows else see


def _few(client: Client, path: str, source: _Source) -> list[dict[str, Any]]:
    query = {
        "namespace": client.settings.namespace or "*",
        "per_page": _NAMED,
        "filter": source.chosen,
        "reverse": source.by_time or None,
    }
    try:
        rows = client.get(path, query)
    except CliError:
        return []  # the error that this belongs to is worth more
    return rows or []


def _named(rows: list[dict[str, Any]], source: _Source) -> str:
    return ", ".join(
        f"{short(row.get('ID') or row['AccessorID'])} ({one_line(str(row[source.name]))})"
        for row in rows
    )
