"""Formats job lists and one-word job statuses."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.core.output import stamp, table

Row = dict[str, Any]


def jobs_table(rows: list[Row], *, namespaces: bool) -> str:
    """Format the job list."""
    header = (
        "ID|Namespace|Type|Priority|Status|Submit Date"
        if namespaces
        else "ID|Type|Priority|Status|Submit Date"
    )
    return table(
        header,
        [
            [
                row["ID"],
                *([row["Namespace"]] if namespaces else []),
                _type(row),
                row["Priority"],
                status_of(row),
                stamp(row["SubmitTime"]),
            ]
            for row in rows
        ],
    )


def status_of(stub: Row) -> str:
    """Return the status to show in a job list.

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
