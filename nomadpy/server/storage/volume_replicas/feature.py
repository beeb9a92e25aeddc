"""Register the replication of host volumes."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.volume_replicas import alert_checks
from nomadpy.server.storage.volume_replicas.endpoints import ReplicationEndpoints
from nomadpy.server.storage.volume_replicas.keeper import ReplicaKeeper
from nomadpy.state import schema


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(ReplicationEndpoints)
    server.duties.add(ReplicaKeeper(server.core, server.router))
    server.extensions.alert_checks.update(
        {
            alert_checks.directories: schema.NODES,
            alert_checks.abandoned_disks: schema.NODES,
            alert_checks.replicas: schema.HOST_VOLUMES,
            alert_checks.volume_events: schema.HOST_VOLUMES,
        }
    )
