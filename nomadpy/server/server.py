"""The complete server: the core (core_server.py), and the list of its features."""

from nomadpy.server.alerts import feature as alerts
from nomadpy.server.applications.backups import feature as backups
from nomadpy.server.applications.faults import feature as faults
from nomadpy.server.applications.previews import feature as previews
from nomadpy.server.applications.releases import feature as releases
from nomadpy.server.applications.stacks import feature as stacks
from nomadpy.server.core_server import CoreServer
from nomadpy.server.directories import feature as directories
from nomadpy.server.integrations.catalog import feature as catalog
from nomadpy.server.integrations.frameworks import feature as frameworks
from nomadpy.server.integrations.kv import feature as kv
from nomadpy.server.networking.ingress import feature as ingress
from nomadpy.server.networking.network import feature as network
from nomadpy.server.networking.services import feature as services
from nomadpy.server.networking.web_certificates import feature as web_certificates
from nomadpy.server.observability.requests import feature as requests
from nomadpy.server.observability.usage import feature as usage
from nomadpy.server.organizations.job_policies import feature as job_policies
from nomadpy.server.organizations.login import feature as login
from nomadpy.server.organizations.regions import feature as regions
from nomadpy.server.scaling.autoscaling import feature as autoscaling
from nomadpy.server.scaling.workers import feature as workers
from nomadpy.server.storage.csi import feature as csi
from nomadpy.server.storage.host_volumes import feature as host_volumes
from nomadpy.server.storage.images import feature as images
from nomadpy.server.storage.run_files import feature as run_files
from nomadpy.server.storage.volume_operations import feature as volume_operations
from nomadpy.server.storage.volume_replicas import feature as volume_replicas


class Server(CoreServer):
    """A server with every feature. Its attributes are the parts that the daemon connects to the host."""

    def _add_features(self) -> None:
        """A feature can use those above it."""
        volumes = host_volumes.register(self)
        volume_operations.register(self)
        volume_replicas.register(self)
        csi.register(self)
        run_files.register(self)
        images.register(self)
        ingress.register(self)
        network.register(self)
        services.register(self)
        web_certificates.register(self)
        catalog.register(self)
        kv.register(self)
        frameworks.register(self)
        self.logins = login.register(self)
        self.enforcement = job_policies.register(self)
        self.federation = regions.register(self)
        usage.register(self)
        requests.register(self)
        autoscaling.register(self)
        workers.register(self)
        releases.register(self)
        stacks.register(self, self.federation)
        previews.register(self, volumes)
        self.backups = backups.register(self)
        faults.register(self)
        self.alerts, self.notifier = alerts.register(self)
        directories.register(self, self.enforcement, self.notifier)
