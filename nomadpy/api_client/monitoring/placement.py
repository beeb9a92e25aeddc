"""Formats the reasons for placement failures."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command


def failure_lines(client: Client, metrics: dict[str, Any], indent: str = "  ") -> list[str]:
    """Return one line per failure reason in an allocation's metrics. `client` is used to check quota access."""
    lines: list[str] = []
    if not metrics.get("NodesEvaluated"):
        lines.append("* No nodes were eligible for evaluation")
    for datacenter, count in sorted((metrics.get("NodesAvailable") or {}).items()):
        if count == 0:
            lines.append(f'* No nodes are available in datacenter "{datacenter}"')
    for name, count in sorted((metrics.get("ClassFiltered") or {}).items()):
        lines.append(f'* Class "{name}": {count} nodes excluded by filter')
    for name, count in sorted((metrics.get("ConstraintFiltered") or {}).items()):
        lines.append(f'* Constraint "{name}": {count} nodes excluded by filter')
    if exhausted := metrics.get("NodesExhausted"):
        lines.append(f"* Resources exhausted on {exhausted} nodes")
    for name, count in sorted((metrics.get("ClassExhausted") or {}).items()):
        lines.append(f'* Class "{name}" exhausted on {count} nodes')
    for name, count in sorted((metrics.get("DimensionExhausted") or {}).items()):
        lines.append(f'* Dimension "{name}" exhausted on {count} nodes')
    limits = metrics.get("QuotaExhausted") or []
    lines += [f'* Quota limit hit "{limit}"' for limit in limits]
    for quota in dict.fromkeys(limit.partition(": ")[0] for limit in limits if ": " in limit):
        lines.append(f"  {_quota_hint(client, quota)}")
    return [indent + line for line in lines]


def _quota_hint(client: Client, quota: str) -> str:
    try:
        rejected = client.raw("GET", f"/v1/quota/{escaped(quota)}").status == 403
    except CliError:
        rejected = False
    if rejected:
        return (
            "Stop unneeded jobs or ask an operator to raise the quota. "
            'To view the quota, your token needs quota { policy = "read" }'
        )
    command = format_command(client.settings, "quota status", [quota], namespace="")
    return f"To see quota usage, run: {command}"


def advice(
    client: Client, job_id: str, query: dict[str, str], job: dict[str, Any] | None = None
) -> list[str]:
    """Return one line per suggested placement fix, or nothing if the agent has no suggestions.

    `job` is an unregistered job, such as one being planned. `query` includes its namespace.
    """
    path = f"/v1/job/{escaped(job_id)}/explain"
    try:
        if job is None:
            explanation = client.get(path, {**query, "nodes": 0})
        else:
            explanation = client.put(path, {"Job": job}, {**query, "nodes": "0"})
    except CliError:
        return []
    groups = (explanation or {}).get("Groups") or []
    several = len(groups) > 1
    return [
        f"{f'''group "{group["Name"]}": ''' if several else ''}{text}"
        for group in groups
        for text in group["Suggestions"] or []
    ]


def waits(rows: list[dict[str, Any]] | None, indent: str = "") -> list[str]:
    """Return one line for each condition that a job is waiting for before placement."""
    return [
        f"{indent}* {row['Text']}" + (f' (group "{row["Group"]}")' if row.get("Group") else "")
        for row in rows or []
    ]


def failures(client: Client, groups: dict[str, Any] | None, indent: str = "") -> list[str]:
    """Format each group's placement failures and their reasons."""
    lines: list[str] = []
    for name, metrics in sorted((groups or {}).items()):
        count = metrics.get("CoalescedFailures", 0) + 1
        noun = "allocation" if count == 1 else "allocations"
        lines.append(f'{indent}Task Group "{name}" (failed to place {count} {noun}):')
        lines += failure_lines(client, metrics, indent + "  ")
    return lines
