"""API requests that several stack operations share. All raise CliError."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.routes.lookups import find, readable

if TYPE_CHECKING:
    from nomadpy.models.nodes.host_volume import HostVolumeStub

Row = dict[str, Any]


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
    from nomadpy.api_client.routes.volumes import remove_volume
    from nomadpy.api_client.views import view
    from nomadpy.models.nodes.host_volume import HostVolumeStub

    remove_volume(client, view(HostVolumeStub, volume))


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
