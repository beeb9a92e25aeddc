"""Register usage history."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.observability.usage.endpoints import Usage


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(Usage)
