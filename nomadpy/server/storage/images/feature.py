"""Register the cluster's image store."""

from functools import partial

from nomadpy.server.core_server import CoreServer
from nomadpy.server.storage.blob_store import last_copy_deadline_ns
from nomadpy.server.storage.images.admission import ImageRule
from nomadpy.server.storage.images.copier import ImageCopier
from nomadpy.server.storage.images.endpoints import Images
from nomadpy.server.storage.images.keeper import ImageKeeper
from nomadpy.server.storage.images.pins import ImagePins


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    copier = ImageCopier(server.services)
    server.add_endpoints(Images, partial(ImagePins, copier=copier))
    server.duties.add(ImageKeeper(server.core, server.router, copier.wanted))
    server.duties.add(copier)
    server.extensions.admission_rules.append(ImageRule())
    server.extensions.drain_holds.append(last_copy_deadline_ns)
