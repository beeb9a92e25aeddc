"""Register the table of stacks."""

from nomadpy.server.applications.stacks.endpoints import Stacks
from nomadpy.server.applications.stacks.keeper import StackKeeper
from nomadpy.server.applications.stacks.regions import RegionalReleases
from nomadpy.server.applications.stacks.secrets import StackSecrets
from nomadpy.server.core_server import CoreServer
from nomadpy.server.organizations.regions.federation import Federation


def register(server: CoreServer, federation: Federation) -> None:
    """Add the feature to a server."""
    services = server.services
    server.add_endpoints(Stacks, StackSecrets)
    server.duties.add(StackKeeper(services))
    RegionalReleases(services, federation.multiregion_writes)
