"""Report this agent's certificate expiry to the cluster, for `cluster status`."""

from typing import TYPE_CHECKING

from nomadpy.models.cluster.cluster_status import (
    CA_EXPIRY_ATTRIBUTE,
    CERTIFICATE_EXPIRY_ATTRIBUTE,
    CertificateExpiry,
)
from nomadpy.models.gotime import from_ns
from nomadpy.pki.tls import TLSMaterial

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.daemon.setup.server_process import ServerProcess


def report_expiry(
    material: TLSMaterial | None, server: ServerProcess | None, client: Agent | None
) -> None:
    """Publish the expiry times in a server's hellos and a client's node attributes. Call it again after a reload."""
    if material is None:
        return
    certificate, ca = from_ns(material.not_after_ns), from_ns(material.ca_not_after_ns)
    if server is not None:
        server.server.members.expiry = CertificateExpiry(certificate=certificate, ca=ca)
    if client is not None:
        client.publish_attributes(
            "tls", {CERTIFICATE_EXPIRY_ATTRIBUTE: certificate, CA_EXPIRY_ATTRIBUTE: ca}
        )
