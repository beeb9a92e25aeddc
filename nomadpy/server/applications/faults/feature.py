"""Register the servers' side of fault injection."""

from functools import partial

from nomadpy.server.applications.faults.endpoints import FaultEndpoints
from nomadpy.server.applications.faults.keeper import FaultKeeper
from nomadpy.server.core_server import CoreServer


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    keeper = server.duties.add(FaultKeeper(server.services))
    server.add_endpoints(partial(FaultEndpoints, keeper=keeper))
