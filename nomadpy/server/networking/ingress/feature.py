"""Register ingress routes."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.networking.ingress.admission import RouteRule, middleware_problem
from nomadpy.server.networking.ingress.endpoints import IngressRoutes
from nomadpy.server.networking.ingress.job_routes import routed_host_names
from nomadpy.server.networking.ingress.named_middleware import definition_error
from nomadpy.server.networking.ingress.node_roles import handover_deadline_ns


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(IngressRoutes)
    extensions = server.extensions
    extensions.admission_rules.append(RouteRule())
    extensions.health_checks.append(middleware_problem)
    extensions.host_names.append(partial(routed_host_names, server.settings.ingress_tags))
    extensions.variable_checks.append(definition_error)
    extensions.drain_holds.append(handover_deadline_ns)
