"""Register the cluster network and its policies."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.networking.network.departures import DepartureJournal
from nomadpy.server.networking.network.egress import EgressRule
from nomadpy.server.networking.network.exposure import Exposures
from nomadpy.server.networking.network.perimeters import Perimeters
from nomadpy.server.networking.network.policy import NetworkPolicies
from nomadpy.server.networking.network.subnets import NodeSubnets
from nomadpy.server.networking.network.tunnel_checks import TunnelChecks


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(
        NodeSubnets, TunnelChecks, NetworkPolicies, Perimeters, DepartureJournal, Exposures
    )
    server.extensions.admission_rules.append(EgressRule())
