"""Formats a deployment's task groups. Separate from follow.py, which is too slow to import just to show a job."""

from typing import Any

from nomadpy.cli.core.output import table


def deployed_table(deployment: dict[str, Any], indent: str = "") -> str:
    """Format a deployment's task groups as a table."""
    groups = sorted((deployment.get("TaskGroups") or {}).items())
    canaries = any(g.get("DesiredCanaries") for _, g in groups)
    header = "Task Group|Desired|Placed|Healthy|Unhealthy|Progress Deadline"
    if canaries:
        header = "Task Group|Promoted|Desired|Canaries|Placed|Healthy|Unhealthy|Progress Deadline"
    rows = []
    for name, group in groups:
        deadline = group.get("RequireProgressBy") or ""
        deadline_text = "N/A" if deadline.startswith("0001") else deadline[:19] + "Z"
        counts = [group["PlacedAllocs"], group["HealthyAllocs"], group["UnhealthyAllocs"]]
        if canaries:
            row = [
                name,
                group["Promoted"],
                group["DesiredTotal"],
                group["DesiredCanaries"],
                *counts,
                deadline_text,
            ]
        else:
            row = [name, group["DesiredTotal"], *counts, deadline_text]
        rows.append(row)
    return "\n".join(indent + line for line in table(header, rows).splitlines())


def waiting_lines(deployment: dict[str, Any]) -> list[str]:
    """Return what each group in an active deployment is waiting for."""
    waits = deployment.get("WaitsFor") or {}
    return [f'group "{name}": {text}' for name, text in sorted(waits.items())]
