"""List databases, including those whose variable the token cannot read."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable

from nomadpy._postgres import record
from nomadpy._postgres.record import Database, Row, find
from nomadpy.api_client.client import Client


def list_databases(client: Client, summarize: Callable[[Client, Database], Row]) -> list[Row]:
    """Return a summary of each readable database, and what the jobs show of the others. Raises CliError."""
    rows: dict[tuple[str, str], Row] = {}
    for variable in find(client, "/v1/vars", prefix="nomad/jobs/") or ():
        if match := re.fullmatch(r"nomad/jobs/([^/]+)/postgres", variable["Path"]):
            settings = client.settings._replace(namespace=variable["Namespace"])
            with (
                contextlib.closing(Client(settings)) as scoped,
                contextlib.suppress(record.NotDatabaseError),
            ):
                is_readable = find(scoped, record.route(match[1]), optional=True)
                if is_readable and (database := record.load(scoped, match[1])):
                    rows[database.namespace, database.name] = summarize(scoped, database)
    for job in find(client, "/v1/jobs", optional=bool(rows), meta=True) or ():
        database_id = (job.get("Meta") or {}).get("nomadpy_postgres")
        if database_id and not job.get("ParentID"):
            health = (job.get("Health") or {}).get("State") or job["Status"]
            row = {
                "Name": job["ID"],
                "Namespace": job["Namespace"],
                "ID": database_id,
                "Health": health,
            }
            rows.setdefault((job["Namespace"], job["ID"]), row)
    return [rows[key] for key in sorted(rows)]
