"""Register CSI volumes and plugins."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.csi.attacher import Attacher
from nomadpy.server.storage.csi.claims import Claims
from nomadpy.server.storage.csi.reads import CSIReads
from nomadpy.server.storage.csi.rules import PluginRule
from nomadpy.server.storage.csi.secrets import VolumeSecrets
from nomadpy.server.storage.csi.storage import CSIStorage
from nomadpy.server.storage.csi.volumes import CSIVolumes


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(CSIReads, CSIVolumes, CSIStorage, Claims)
    server.duties.add(Attacher(server.services))
    server.extensions.admission_rules.append(PluginRule())
    secrets = VolumeSecrets(server.core, server.services.keyring)
    server.extensions.resealers.append(secrets.reseal_all)
