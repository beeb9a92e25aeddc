"""Register the certificates of ingress host names."""

from nomadpy.server.core_server import CoreServer
from nomadpy.server.networking.ingress.route_table import wanted_certificates
from nomadpy.server.networking.web_certificates.endpoints import WebCertificates
from nomadpy.server.networking.web_certificates.manager import CertificateManager
from nomadpy.state.engine.memo import SingleMemo


def register(server: CoreServer) -> None:
    """Add the feature to a server."""
    server.add_endpoints(WebCertificates)
    tags = server.settings.ingress_tags
    wanted = SingleMemo(lambda reads: list(wanted_certificates(reads, tags)))
    server.duties.add(
        CertificateManager(server.core, server.services.keyring, wanted.get, server.router)
    )
