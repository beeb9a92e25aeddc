"""Warn about the host volumes that a drain leaves behind."""

from http import HTTPStatus

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError


def volume_warnings(client: Client, node_id: str) -> list[str]:
    """Describe each allocation that a drain would separate from a host volume that it writes to."""
    try:
        allocs = client.get(f"/v1/node/{node_id}/allocations", doing="querying allocations")
    except ApiError as error:
        if error.code not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
            raise
        return []
    return sorted(
        {
            f'job "{alloc["JobID"]}" in namespace "{alloc["Namespace"]}" writes to host volume "{request["Source"]}"'
            for alloc in allocs or ()
            if alloc.get("ClientStatus") in ("pending", "running")
            and alloc.get("DesiredStatus") == "run"
            and (job := alloc.get("Job") or {}).get("Type") in ("service", "batch")
            for group in job["TaskGroups"]
            if group["Name"] == alloc["TaskGroup"]
            for request in (group.get("Volumes") or {}).values()
            if request["Type"] == "host" and not request["ReadOnly"]
        }
    )
