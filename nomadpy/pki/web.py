"""Create, sign and inspect the certificates that ingress presents to browsers and other TLS clients."""

from datetime import timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from nomadpy.models.network.certificates import PLACEHOLDER_NAME
from nomadpy.pki.certificate_authority import (
    authority_identifier,
    certificate_builder,
    certificate_pem,
    key_usage,
    load_ca,
    moment,
    private_key_pem,
    signature_hash,
)
from nomadpy.pki.pem import plain_pem
from nomadpy.pki.roles import DOMAIN
from nomadpy.runtime.errors import InvalidRequestError

CLUSTER_DAYS = 90
MAX_PEM = 64 << 10
MIN_RSA_BITS = 2048
_UNREADABLE = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
)


class KeyPair(NamedTuple):
    """A chain and the key of its leaf, re-encoded so that they contain nothing but PEM blocks."""

    chain_pem: str
    key_pem: bytes
    dns_names: tuple[str, ...]
    not_before_ns: int
    not_after_ns: int

    def __repr__(self) -> str:
        """Omit the key."""
        return f"KeyPair({self.dns_names})"


def new_key() -> bytes:
    """Return a new P-256 private key as PEM."""
    return private_key_pem(ec.generate_private_key(ec.SECP256R1()))


def signing_request(key_pem: bytes, host_name: str) -> bytes:
    """Return a PEM signing request for one host name."""
    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    builder = x509.CertificateSigningRequestBuilder(x509.Name([])).add_extension(
        x509.SubjectAlternativeName([x509.DNSName(host_name)]), critical=False
    )
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def issue_from_ca(ca_cert: bytes, ca_key: bytes, host_name: str, *, now_ns: int) -> KeyPair:
    """Issue a server certificate. Raises InvalidRequestError for a name that identifies agents, and ConfigError for a bad CA."""
    if host_name.rpartition(".")[2] in (DOMAIN, "localhost"):
        raise InvalidRequestError(f"names under .{DOMAIN} and localhost are reserved for agents")
    ca, signer = load_ca(ca_cert, ca_key)
    key = ec.generate_private_key(ec.SECP256R1())
    lifetime = min(timedelta(days=CLUSTER_DAYS), ca.not_valid_after_utc - moment(now_ns))
    certificate = (
        certificate_builder(x509.Name([]), ca.subject, key.public_key(), now_ns, lifetime)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(authority=False, encipher=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(authority_identifier(ca), critical=False)
        # Critical, because the subject is empty.
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host_name)]), critical=True)
        .sign(signer, signature_hash(signer))
    )
    return key_pair(certificate_pem(certificate), private_key_pem(key))


def placeholder_pem() -> str:
    """Return a self-signed certificate that is valid for no host name, followed by its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, PLACEHOLDER_NAME)])
    builder = certificate_builder(name, name, key.public_key(), 0, timedelta(days=200 * 365))
    return (certificate_pem(builder.sign(key, hashes.SHA256())) + private_key_pem(key)).decode()


def key_pair(chain_pem: bytes, key_pem: bytes) -> KeyPair:
    """Check a chain and its key. Raises InvalidRequestError, without quoting either."""
    if max(len(chain_pem), len(key_pem)) > MAX_PEM:
        raise InvalidRequestError(f"a certificate chain or key can be at most {MAX_PEM >> 10} KiB")
    try:
        chain = x509.load_pem_x509_certificates(plain_pem(chain_pem))
        names = chain[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        dns_names = names.get_values_for_type(x509.DNSName)
        public = chain[0].public_key()
    except x509.ExtensionNotFound:
        dns_names = []
    except _UNREADABLE:
        raise InvalidRequestError("the certificate is not valid PEM") from None
    if not dns_names:
        raise InvalidRequestError(
            "the first certificate has no DNS names; put the site's certificate before its issuers"
        )
    try:
        key = serialization.load_pem_private_key(plain_pem(key_pem), None)
    except _UNREADABLE:
        raise InvalidRequestError("the private key is not valid, unencrypted PEM") from None
    if key.public_key() != public:
        raise InvalidRequestError("the private key does not match the first certificate")
    is_rsa = isinstance(key, rsa.RSAPrivateKey) and key.key_size >= MIN_RSA_BITS
    if not (is_rsa or (isinstance(key, ec.EllipticCurvePrivateKey) and key.key_size >= 256)):
        raise InvalidRequestError(
            f"use an ECDSA key, or an RSA key of at least {MIN_RSA_BITS} bits"
        )
    return KeyPair(
        b"".join(map(certificate_pem, chain)).decode(),
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ),
        tuple(name.lower() for name in dns_names),
        int(chain[0].not_valid_before_utc.timestamp()) * 1_000_000_000,
        int(chain[0].not_valid_after_utc.timestamp()) * 1_000_000_000,
    )
