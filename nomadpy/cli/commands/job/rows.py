"""Formats job lists and one-word job statuses."""

from typing import Any

from nomadpy.cli.core.output import stamp, table

Row = dict[str, Any]


def jobs_table(rows: list[Row], *, namespaces: bool) -> str:
    """Format the job list."""
    header = f"ID|{'Namespace|' if namespaces else ''}Type|Priority|Status|Submit Date"
    cells = [
        [
            row["ID"],
            *([row["Namespace"]] if namespaces else []),
            _type(row),
            row["Priority"],
            status_of(row),
            stamp(row["SubmitTime"]),
        ]
        for row in rows
    ]
    return with_health(header, cells, rows)


def with_health(header: str, cells: list[list[Any]], stubs: list[Row]) -> str:
    """Format a table of jobs, with health columns after Nomad's if the servers report health."""
    if not all(stub.get("Health") for stub in stubs):
        return table(header, cells)
    healths = [stub["Health"] for stub in stubs]
    return table(
        f"{header}|Health|Running|Reason",
        [
            # A space keeps the table from printing <none> for every healthy job.
            [*row, health["State"], running_of(health), health["Reason"] or " "]
            for row, health in zip(cells, healths, strict=True)
        ],
    )


def running_of(health: Row) -> str:
    """Format a job's running and desired counts, such as 2/3."""
    return f"{health['Running']}/{health['Desired']}"


def status_of(stub: Row) -> str:
    """Return the Status column.

    The API reports a service job as running as soon as its deployment starts, even if no node can run it. Show it as
    pending in that case, like a batch job.
    """
    groups = ((stub.get("JobSummary") or {}).get("Summary") or {}).values()
    waiting = any(group.get("Queued") for group in groups)
    placed = any(group.get(name) for group in groups for name in ("Starting", "Running", "Unknown"))
    status = str(stub["Status"])
    if status == "running" and stub["Type"] in ("service", "batch") and waiting and not placed:
        status = "pending"
    return status + (" (stopped)" if stub["Stop"] else "")


def _type(row: Row) -> str:
    if row.get("Periodic"):
        return f"{row['Type']}/periodic"
    return f"{row['Type']}/parameterized" if row.get("ParameterizedJob") else str(row["Type"])
