"""Register the tables for the nodes' proxies and DNS servers."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.networking.services.proxies import Proxies
from nomadpy.server.networking.services.service_names import ServiceNames


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(Proxies, partial(ServiceNames, run_blocking=server.run_blocking))
