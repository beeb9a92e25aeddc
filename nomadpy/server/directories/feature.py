"""Register the endpoints behind `cluster plan` and `cluster apply`."""

from functools import partial

from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.core_server import CoreServer
from nomadpy.server.directories.endpoints import DirectoryEndpoints
from nomadpy.server.organizations.job_policies.enforcement import Enforcement


def register(server: CoreServer, enforcement: Enforcement, notifier: Notifier) -> None:
    """Add the feature to a server."""
    server.add_endpoints(partial(DirectoryEndpoints, enforcement=enforcement, notifier=notifier))
