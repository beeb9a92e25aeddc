"""Register alerts and their notifications."""

from functools import partial

from nomadpy.server.alerts.endpoints import AlertEndpoints
from nomadpy.server.alerts.host_endpoints import HostEndpoints
from nomadpy.server.alerts.monitor import AlertMonitor
from nomadpy.server.alerts.notifier import Notifier
from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.images.keeper import ImageKeeper


def register(server: CoreServer) -> tuple[AlertMonitor, Notifier]:
    """Add the feature to a server that has the image store, and return its leader duties."""
    services = server.services
    image_errors = server.duties.of(ImageKeeper).backup_errors
    monitor = AlertMonitor(services, image_errors, server.run_blocking, server.claims.copies)
    server.duties.add(monitor)
    notifier = server.duties.add(Notifier(services, monitor.is_working))
    server.add_endpoints(
        partial(AlertEndpoints, notifier=notifier), partial(HostEndpoints, poller=monitor.poller)
    )
    return monitor, notifier
