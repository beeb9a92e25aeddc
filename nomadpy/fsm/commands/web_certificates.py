"""Commands for ingress certificates."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.network.certificates import CertificateKey, StoredCertificate


class WebCertificatesWrite(Command, frozen=True, kw_only=True, omit_defaults=True, tag=101):
    """Delete and store certificates. Nothing is written if a row has changed since its `modify_index`."""

    rows: list[StoredCertificate] = []
    deleted: list[CertificateKey] = []
