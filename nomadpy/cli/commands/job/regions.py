"""Shows the per-region status of a multiregion job."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.cli.core.output import section, short, table

Row = dict[str, Any]


def regions_of(job: Row) -> list[str]:
    """The regions that a job lists."""
    return [
        region.get("Name", "") for region in (job.get("Multiregion") or {}).get("Regions") or []
    ]


def is_spread(job: Row) -> bool:
    """Return whether a job was registered in its regions. An unfederated cluster only stores the multiregion block."""
    return bool((job.get("Multiregion") or {}).get("Rollout"))


def show_regions(client: Client, job: Row, id_length: int) -> None:
    """Print one line per region, or nothing for a single-region job."""
    if is_spread(job):
        rows = [[name, *_cells(client, job, name, id_length)] for name in regions_of(job)]
        section("Multiregion Deployment", table("Region|ID|Status|Count|Note", rows))


def _cells(client: Client, job: Row, region: str, id_length: int) -> list[object]:
    path, query = f"/v1/job/{escaped(job['ID'])}", {"namespace": job["Namespace"], "region": region}
    try:
        copy = client.get(path, query, doing="querying job")
        deployment = client.get(f"{path}/deployment", query, doing="querying job deployment") or {}
    except ApiError as error:
        return ["", "unknown", "", error.body]
    note = ""
    if taken_over := (copy.get("Multiregion") or {}).get("TakenOver"):
        note = f"{sum(taken_over['Added'].values())} taken over from {', '.join(taken_over['Regions'])}"
    return [
        short(deployment.get("ID", ""), id_length),
        "stopped" if copy["Stop"] else deployment.get("Status", copy["Status"]),
        sum(group["Count"] for group in copy["TaskGroups"]),
        note,
    ]
