"""Register the expiry of previews."""

from nomadpy.server.applications.previews.expiry import PreviewExpiry
from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.host_volumes.endpoints import HostVolumes


def register(server: CoreServer, host_volumes: HostVolumes) -> None:
    """Add the feature to a server."""
    server.duties.add(PreviewExpiry(server.services, server.job_writes, host_volumes))
