"""API requests that several stack operations share. All raise CliError."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError

if TYPE_CHECKING:
    from nomadpy.models.nodes.host_volume import HostVolumeStub

Row = dict[str, Any]


def find(client: Client, path: str, namespace: str, **query: Any) -> Any:
    """Return the response to a GET, or None if the object does not exist."""
    try:
        return client.get(path, {"namespace": namespace, **query}, doing=f"reading {path}")
    except ApiError as error:
        if error.code != 404:
            raise
        return None


def readable(client: Client, path: str, **query: Any) -> Any:
    """Return the response to a GET, or None if the object does not exist or the token cannot read it."""
    try:
        return client.get(path, query, doing=f"reading {path}")
    except ApiError as error:
        if error.code not in (403, 404):
            raise
        return None


def job_versions(client: Client, namespace: str, job_id: str) -> list[Row]:
    """Return a job's versions, newest first."""
    response = readable(client, f"/v1/job/{escaped(job_id)}/versions", namespace=namespace)
    return sorted((response or {}).get("Versions") or (), key=lambda job: -job["Version"])


def live_allocations(client: Client, namespace: str, job_id: str) -> list[Row]:
    """Return a job's allocations that may still be running."""
    allocs = find(client, f"/v1/job/{escaped(job_id)}/allocations", namespace) or ()
    return [alloc for alloc in allocs if alloc["ClientStatus"] in ("pending", "running", "unknown")]


def host_volumes(client: Client, namespace: str) -> list[Row]:
    """Return the host volumes that the token can list."""
    return readable(client, "/v1/volumes", namespace=namespace, type="host") or []


def delete_volume(client: Client, volume: HostVolumeStub | Row) -> None:
    """Delete a listed host volume and its data."""
    # `job status` imports this module, and starts faster without the models.
    from nomadpy.api_client.views import view
    from nomadpy.models.nodes.host_volume import HostVolumeStub

    volume = view(HostVolumeStub, volume)
    path, query = f"/v1/volume/host/{volume.id}/delete", {"namespace": volume.namespace}
    client.delete(path, query, doing=f'deleting volume "{volume.name}"')


def create_namespace(client: Client, name: str) -> bool:
    """Create a namespace unless it exists. Returns whether it is new."""
    path = f"/v1/namespace/{escaped(name)}"
    if find(client, path, name) is not None:
        return False
    client.put(path, {"Name": name}, doing="creating namespace")
    return True


def tasks_of(job: Row) -> Iterator[tuple[Row, Row]]:
    """Yield each task of a job with its group."""
    for group in job.get("TaskGroups") or ():
        for task in group.get("Tasks") or ():
            yield group, task
