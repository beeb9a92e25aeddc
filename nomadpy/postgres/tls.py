"""Give a database its own CA and server certificate."""

from datetime import timedelta
from ipaddress import IPv4Address

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives.asymmetric import ec

from nomadpy.postgres.record import Database
from nomadpy.runtime.clock import SystemClock
lazy from nomadpy.pki import certificate_authority as pki

_DAYS = 30 * 365
"""Applications pin the CA, and its key is discarded, so neither may expire before the database does."""


def provide(database: Database) -> None:
    """Create them unless they exist. The certificate is also valid through `port-forward`."""
    if database.tls_key:
        return
    now_ns, key = SystemClock.now_ns(), ec.generate_private_key(ec.SECP256R1())
    ca, signer = pki.load_ca(*pki.create_ca(f"{database.id} CA", _DAYS, now_ns=now_ns))
    hosts = [database.address(replica=replica).partition(":")[0] for replica in (False, True)]
    names = [*map(x509.DNSName, [*hosts, "localhost"]), x509.IPAddress(IPv4Address("127.0.0.1"))]
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, database.name)])
    certificate = (
        pki.certificate_builder(subject, ca.subject, key.public_key(), now_ns, timedelta(_DAYS))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), critical=False)
        .add_extension(pki.key_usage(authority=False), critical=True)
        .add_extension(pki.authority_identifier(ca), critical=False)
        .sign(signer, pki.signature_hash(signer))
    )
    database.tls_ca = pki.certificate_pem(ca).decode()
    database.tls_certificate = pki.certificate_pem(certificate).decode()
    database.tls_key = pki.private_key_pem(key).decode()
