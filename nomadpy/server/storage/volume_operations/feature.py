"""Register the backups, restores and moves of host volumes."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.volume_operations.conflicts import VolumeConflictEndpoints
from nomadpy.server.storage.volume_operations.copies import VolumeCopyEndpoints, VolumeReconciler
from nomadpy.server.storage.volume_operations.endpoints import VolumeOperationEndpoints
from nomadpy.server.storage.volume_operations.repository_locks import RepositoryLocks
from nomadpy.server.storage.volume_operations.runner import VolumeOperations


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(VolumeOperationEndpoints, VolumeConflictEndpoints, VolumeCopyEndpoints)
    server.duties.add(VolumeOperations(server.core, server.router))
    server.duties.add(RepositoryLocks(server.services))
    server.duties.add(VolumeReconciler(server.core, server.router))
