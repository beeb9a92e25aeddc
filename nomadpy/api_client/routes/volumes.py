"""The routes of host volumes."""

from nomadpy.api_client.client import Client
from nomadpy.api_client.views import view, views
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.models.nodes.volume_backup import VolumeBackup

NO_VOLUME = "00000000-0000-0000-0000-000000000000"


def list_volumes(
    client: Client, namespace: str | None = None, node_id: str | None = None
) -> list[HostVolumeStub]:
    """List volumes."""
    query = {"type": "host", "namespace": namespace, "node_id": node_id}
    return views(HostVolumeStub, client.get("/v1/volumes", query, doing="listing volumes"))


def volume_details(client: Client, stub: HostVolumeStub) -> HostVolume:
    """Return a listed volume."""
    path, query = f"/v1/volume/host/{stub.id}", {"namespace": stub.namespace}
    return view(HostVolume, client.get(path, query, doing="querying the volume"))


def remove_volume(client: Client, volume: HostVolumeStub, *, force: bool = False) -> None:
    """Delete a volume and its data. force: also if its node is gone."""
    query = {"namespace": volume.namespace, "force": force or None}
    path = f"/v1/volume/host/{volume.id}/delete"
    client.delete(path, query, doing=f'deleting volume "{volume.name}"')


def set_volume_aside(client: Client, volume: HostVolumeStub) -> bool:
    """Delete a volume, and return whether its node keeps the data for a day. Older servers and external plugins do not."""
    path, query = (
        f"/v1/volume/host/{volume.id}/delete",
        {"namespace": volume.namespace, "set_aside": True},
    )
    reply = client.delete(path, query, doing=f'deleting volume "{volume.name}"')
    return bool((reply or {}).get("SetAside"))


def backups_by_name(client: Client, namespace: str, name: str) -> list[VolumeBackup]:
    """Return the backups of the volumes that have had a name, even if none has it now."""
    path, query = f"/v1/volume/host/{NO_VOLUME}/backups", {"namespace": namespace, "name": name}
    return views(VolumeBackup, client.get(path, query, doing=f'listing the backups of "{name}"'))
