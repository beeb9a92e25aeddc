"""Read and resolve the conflicts of host volumes. Requests raise CliError."""

from http import HTTPStatus

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.monitoring.volume_operations import follow_operation
from nomadpy.api_client.views import view
from nomadpy.api_client.volume_replicas import Volume
from nomadpy.models.nodes.volume_conflict import ConflictedVolume

_REPORT_WAIT_S = 30.0


def conflicts_of(client: Client, volume: Volume) -> list[ConflictedVolume]:
    """Return the conflicts of a volume, and of the others that its jobs use. Earlier versions detect none."""
    try:
        rows = client.get(
            _route(volume), {"namespace": volume.namespace}, doing="querying conflicts"
        )
    except ApiError as error:
        if error.code != HTTPStatus.NOT_FOUND and not error.has_code("unsupported"):
            raise
        return []
    return [view(ConflictedVolume, row) for row in rows]


def resolve(client: Client, volume: Volume, keep: str) -> None:
    """Keep the "newer" or the "current" data, and return once the node reports no conflict."""
    query = {"namespace": volume.namespace, "keep": keep}
    operations = client.put(_route(volume), None, query, doing="resolving the conflict")
    for volume_id, operation in operations.items():
        row = {"ID": volume_id, "Namespace": volume.namespace, "NodeID": volume.node_id}
        follow_operation(client, row, operation)
    for _ in poll(_REPORT_WAIT_S, 0.5):
        if not (remaining := conflicts_of(client, volume)):
            return
    raise CliError(
        f'A conflict remains. Volume "{remaining[0].name}" {remaining[0].conflict.describe()}. '
        "Run this command again."
    )


def _route(volume: Volume) -> str:
    return f"/v1/volume/host/{volume.id}/conflicts"
