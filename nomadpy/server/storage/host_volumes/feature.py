"""Register dynamic host volumes."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.host_volumes.endpoints import HostVolumes


def register(server: CoreServer) -> HostVolumes:
    """Add the feature to a server, and return its endpoints."""
    return HostVolumes(server.services)
