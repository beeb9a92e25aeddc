"""Register single sign-on."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.organizations.login.auth_methods import AuthMethods, BindingRules
from nomadpy.server.organizations.login.endpoints import Logins


def register(server: CoreServer) -> Logins:
    """Add the feature to a server, and return its login endpoints."""
    server.add_endpoints(AuthMethods, BindingRules)
    return Logins(server.services, server.run_blocking, server.web)
