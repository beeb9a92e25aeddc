"""Give a cluster that was installed by hand the CA that signed its certificates."""

from pathlib import Path

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.pki.certificate_authority import load_ca
from nomadpy.pki.issuing import read_pem
from nomadpy.pki.pem import certificates_in
from nomadpy.runtime.errors import ConfigError


def import_ca(settings: Settings, certificate_file: Path, key_file: Path) -> None:
    """Store the CA and its key. Raises CliError.

    The connection trusts only this CA, because the cluster could never replace one that did not sign its agents.
    """
    try:
        certificates = certificates_in(read_pem(certificate_file))
        certificate = b"".join(certificates)
        key = read_pem(key_file)
        load_ca(certificate, key)
    except ConfigError as error:
        raise CliError(f"Cannot import the CA: {error.message}") from error
    if not settings.address.startswith("https://"):
        raise CliError(
            "The CA's key can be sent only over TLS. Set NOMAD_ADDR to an https:// address."
        )
    pinned = settings._replace(
        ca_cert="", ca_path="", ca_pem=certificates[0].decode(), skip_verify=False
    )
    body = {"Certificate": certificate.decode(), "Key": key.decode()}
    Client(pinned).put("/v1/cluster/authority", body, doing="importing the CA")
