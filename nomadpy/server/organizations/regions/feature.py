"""Register the federation of regions."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.organizations.regions.federation import Federation


def register(server: CoreServer) -> Federation:
    """Add the feature to a server, and return it. It wraps handlers, so it follows the features that have them."""
    federation = Federation(server.services, server.dispatcher, server.pool, server.run_blocking)
    server.add_task("federation", federation.run)
    server.operators.other_regions = federation.peers
    return federation
