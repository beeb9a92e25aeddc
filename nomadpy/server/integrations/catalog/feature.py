"""Register Consul's catalog."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.integrations.catalog.dns_names import ConsulDnsNames
from nomadpy.server.integrations.catalog.probes import CatalogProbes
from nomadpy.server.integrations.catalog.reads import CatalogReads
from nomadpy.server.integrations.catalog.writes import CatalogWrites


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(CatalogReads, CatalogWrites, CatalogProbes)
    server.add_endpoints(partial(ConsulDnsNames, run_blocking=server.run_blocking))
