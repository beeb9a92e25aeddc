"""Register the metrics and logs of ingress requests."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.observability.requests.endpoints import RequestEndpoints


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(RequestEndpoints)
