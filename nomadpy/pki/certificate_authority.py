"""Create and load a CA, and set the fields that all certificates share.

All keys generated here are EC P-256. See ca.py for agent certificates and workload.py for task
certificates.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import NameOID

from nomadpy.runtime.errors import ConfigError

CA_NAME = "Nomad Agent CA"
CA_DAYS = 1825
MAX_DAYS = 1_000_000  # dates in certificates end with the year 9999

UNREADABLE = (
    ValueError,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""What `cryptography` raises for a malformed certificate or request. Extensions are parsed when they are first read."""

# Backdate certificates slightly to allow for clock skew. Short-lived ones are backdated less, because they
# are renewed at two thirds of their lifetime, which must not be in the past.
BACKDATE = timedelta(minutes=5)

SUBJECT_PARTS = {
    "country": NameOID.COUNTRY_NAME,
    "province": NameOID.STATE_OR_PROVINCE_NAME,
    "locality": NameOID.LOCALITY_NAME,
    "street-address": NameOID.STREET_ADDRESS,
    "postal-code": NameOID.POSTAL_CODE,
    "organization": NameOID.ORGANIZATION_NAME,
    "organizational-unit": NameOID.ORGANIZATIONAL_UNIT_NAME,
}
"""The optional fields of a CA's subject."""

CASigner = ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey
"""The supported CA key types. Generated CAs use EC, but users can bring their own."""

PublicKey = ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey | rsa.RSAPublicKey
"""The key types that certificates can be issued for."""


def create_ca(
    name: str = CA_NAME,
    days: int = CA_DAYS,
    *,
    now_ns: int,
    uri: str | None = None,
    subject: Mapping[str, str] | None = None,
    domains: Sequence[str] = (),
    begins: datetime | None = None,
) -> tuple[bytes, bytes]:
    """Return the PEM (certificate, private key) of a new self-signed CA.

    `uri` is a workload CA's trust domain (`spiffe://global.nomad`). `subject` adds the fields
    in SUBJECT_PARTS. `domains` restricts the names that it can sign for. `begins` defaults to a little before now.
    """
    if not 0 < days <= MAX_DAYS:
        raise ConfigError(f"CA validity must be between 1 and {MAX_DAYS:,} days, not {days}")
    key = ec.generate_private_key(ec.SECP256R1())
    try:
        parts = [(SUBJECT_PARTS[part], value) for part, value in (subject or {}).items()]
        subject_name = x509.Name(
            [x509.NameAttribute(oid, text) for oid, text in (*parts, (NameOID.COMMON_NAME, name))]
        )
        permitted = [x509.DNSName(domain) for domain in domains]
    except ValueError as cause:
        raise ConfigError(f"invalid CA name: {cause}") from cause
    builder = (
        certificate_builder(
            subject_name, subject_name, key.public_key(), now_ns, timedelta(days=days), begins
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(key_usage(authority=True), critical=True)
    )
    if permitted:
        constraints = x509.NameConstraints(permitted, excluded_subtrees=None)
        builder = builder.add_extension(constraints, critical=True)
    if uri is not None:
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = builder.add_extension(names, critical=False)
    return certificate_pem(builder.sign(key, hashes.SHA256())), private_key_pem(key)


def load_ca(ca_cert: bytes, ca_key: bytes) -> tuple[x509.Certificate, CASigner]:
    """Parse a CA's PEM certificate and key. Raises ConfigError if they do not match or cannot sign."""
    try:
        certificate = x509.load_pem_x509_certificate(ca_cert)
    except UNREADABLE as cause:
        raise ConfigError(f"the CA certificate is not a PEM certificate: {cause}") from cause
    try:
        key = serialization.load_pem_private_key(ca_key, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as cause:
        raise ConfigError(f"the CA key is not an unencrypted PEM private key: {cause}") from cause
    if not isinstance(key, ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey):
        raise ConfigError("the CA key must be an EC or Ed25519 key")
    if _public_der(key.public_key()) != _public_der(certificate.public_key()):
        raise ConfigError("the CA key does not match the CA certificate")
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound as cause:
        raise ConfigError("the CA certificate is not a CA: it has no basic constraints") from cause
    except UNREADABLE as cause:
        raise ConfigError(f"cannot read the CA certificate: {cause}") from cause
    if not constraints.ca:
        raise ConfigError("the CA certificate is not a CA: its basic constraints have CA:FALSE")
    return certificate, key


def certificate_builder(
    subject: x509.Name,
    issuer: x509.Name,
    public: PublicKey,
    now_ns: int,
    lifetime: timedelta,
    begins: datetime | None = None,
) -> x509.CertificateBuilder:
    """Return a builder with the common fields: names, key, random serial number, validity and key identifier."""
    now = moment(now_ns)
    # An expired certificate (negative lifetime) still begins before it ends.
    backdated = min(now, now + lifetime) - min(BACKDATE, abs(lifetime) / 4)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(backdated, begins or backdated))
        .not_valid_after(now + lifetime)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def key_usage(*, authority: bool, encipher: bool = False) -> x509.KeyUsage:
    """Allow digital signatures, plus certificate signing for a CA. RSA keys need `encipher` in
    older TLS versions.
    """
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=encipher,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def signature_hash(signer: CASigner) -> hashes.SHA256 | None:
    """Return the signature hash for this key, or None for Ed25519, which has a built-in one."""
    return None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()


def authority_identifier(authority: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """Return the extension that identifies the signing key, which distinguishes CAs with the same name."""
    try:
        subject = authority.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        public = authority.public_key()
        assert isinstance(public, ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(public)
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(subject)


def certificate_pem(certificate: x509.Certificate) -> bytes:
    """The certificate as PEM."""
    return certificate.public_bytes(serialization.Encoding.PEM)


def private_key_pem(key: CASigner) -> bytes:
    """The key as unencrypted PKCS#8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def moment(now_ns: int) -> datetime:
    """Convert Unix nanoseconds to a datetime in whole seconds, as certificates require."""
    return datetime.fromtimestamp(now_ns // 1_000_000_000, UTC)


def _public_der(key: object) -> bytes:
    encoded: bytes = key.public_bytes(  # type: ignore[attr-defined]
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return encoded
