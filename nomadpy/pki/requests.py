"""Create and parse certificate signing requests (CSRs).

A request provides the public key and the sender's hostnames and addresses. It is never trusted
for the sender's identity.
"""

import hashlib
import ipaddress
from collections.abc import Iterable
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import SignatureAlgorithmOID

from nomadpy.pki.certificate_authority import (
    UNREADABLE,
    CASigner,
    PublicKey,
    private_key_pem,
    signature_hash,
)
from nomadpy.pki.roles import DOMAIN
from nomadpy.runtime.errors import ConfigError, InvalidRequestError

MAX_REQUEST = 16 * 1024
MAX_NAMES = 64
_DSA_SIGNATURES = (
    SignatureAlgorithmOID.DSA_WITH_SHA1,
    SignatureAlgorithmOID.DSA_WITH_SHA224,
    SignatureAlgorithmOID.DSA_WITH_SHA256,
    SignatureAlgorithmOID.DSA_WITH_SHA384,
    SignatureAlgorithmOID.DSA_WITH_SHA512,
)
_ACCEPTED_KEYS = "the key must be EC P-256 to P-521, Ed25519, or RSA of 2048 to 4096 bits"


class Names(NamedTuple):
    """An agent's alternative names, in addition to its common name, localhost and 127.0.0.1."""

    dns: tuple[str, ...] = ()
    ips: tuple[str, ...] = ()


def new_key() -> bytes:
    """Generate a PEM private key for a node."""
    return private_key_pem(ec.generate_private_key(ec.SECP256R1()))


def signing_request(key_pem: bytes, names: Names) -> bytes:
    """Return a PEM signing request for this key. Raises ConfigError for an invalid key or name."""
    try:
        key = serialization.load_pem_private_key(key_pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as cause:
        raise ConfigError(f"the key is not an unencrypted PEM private key: {cause}") from cause
    if not isinstance(key, CASigner):
        raise ConfigError("the key must be an EC or Ed25519 key")
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    if names != Names():
        try:
            general: list[x509.GeneralName] = [x509.DNSName(name) for name in names.dns]
            general += [x509.IPAddress(ipaddress.ip_address(ip)) for ip in names.ips]
        except ValueError as cause:
            raise ConfigError(f"invalid name for a certificate: {cause}") from cause
        builder = builder.add_extension(x509.SubjectAlternativeName(general), critical=False)
    request = builder.sign(key, signature_hash(key))
    return request.public_bytes(serialization.Encoding.PEM)


def names_of_request(csr_pem: bytes) -> Names:
    """Return the names and addresses in a request. Raises InvalidRequestError."""
    request = _request(csr_pem)
    try:
        stated = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return Names()
    except UNREADABLE as cause:
        raise InvalidRequestError(f"cannot read the signing request: {cause}") from cause
    if len(list(stated)) > MAX_NAMES:
        raise InvalidRequestError(f"the signing request has more than {MAX_NAMES} names")
    return Names(
        dns=tuple(stated.get_values_for_type(x509.DNSName)),
        ips=tuple(str(address) for address in stated.get_values_for_type(x509.IPAddress)),
    )


def names_of_certificate(certificate_pem: bytes) -> Names:
    """Return a certificate's names other than its common name, localhost and 127.0.0.1. Raises ConfigError."""
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem)
        stated = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return Names()
    except UNREADABLE as cause:
        raise ConfigError(f"cannot read the certificate: {cause}") from cause
    dns = stated.get_values_for_type(x509.DNSName)
    ips = [str(address) for address in stated.get_values_for_type(x509.IPAddress)]
    return Names(
        dns=tuple(n for n in dns if n != "localhost" and not n.endswith(f".{DOMAIN}")),
        ips=tuple(address for address in ips if address != "127.0.0.1"),
    )


def names_granted(asked: Names, taken: Iterable[str]) -> Names:
    """Return the requested names that an agent is allowed to have.

    `taken` lists other agents' hosts, which it must not impersonate. Names under `.nomad`
    convey identity and are never granted.
    """
    others = {name.lower() for name in taken}
    return Names(
        dns=tuple(
            name
            for name in asked.dns
            if name.lower() not in others
            and "*" not in name
            and not f".{name.lower().rstrip('.')}".endswith(f".{DOMAIN}")
        ),
        ips=tuple(address for address in asked.ips if address not in others),
    )


def key_digest(csr_pem: bytes) -> str:
    """Return 32 hexadecimal digits that identify a request's key. Raises InvalidRequestError."""
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    return hashlib.sha256(key_of_request(csr_pem).public_bytes(*form)).hexdigest()[:32]


def fingerprint(certificate_pem: bytes) -> bytes:
    """Return a certificate's SHA-256. Raises ConfigError if it is not a certificate."""
    try:
        return x509.load_pem_x509_certificate(certificate_pem).fingerprint(hashes.SHA256())
    except UNREADABLE as cause:
        raise ConfigError(f"not a PEM certificate: {cause}") from cause


def public_key_of(key_pem: bytes) -> PublicKey:
    """The public half of a node's key. Raises ConfigError."""
    return key_of_request(signing_request(key_pem, Names()))


def key_of_request(csr_pem: bytes) -> PublicKey:
    """Return a request's public key. Raises InvalidRequestError if the key is weak or did not sign
    the request.
    """
    request = _request(csr_pem)
    try:
        if request.signature_algorithm_oid in _DSA_SIGNATURES:
            # Loading such a key is deprecated.
            raise InvalidRequestError(_ACCEPTED_KEYS)
        holds = request.is_signature_valid
        public = request.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm, InvalidSignature) as cause:
        raise InvalidRequestError(f"not a valid PEM signing request: {cause}") from cause
    if not holds:
        raise InvalidRequestError("the signing request is not signed by its own key")
    if isinstance(public, rsa.RSAPublicKey) and 2048 <= public.key_size <= 4096:
        return public
    if isinstance(public, ec.EllipticCurvePublicKey) and public.curve.name in (
        "secp256r1",
        "secp384r1",
        "secp521r1",
    ):
        return public
    if isinstance(public, ed25519.Ed25519PublicKey):
        return public
    raise InvalidRequestError(_ACCEPTED_KEYS)


def _request(csr_pem: bytes) -> x509.CertificateSigningRequest:
    if len(csr_pem) > MAX_REQUEST:
        raise InvalidRequestError("the signing request is too long")
    try:
        return x509.load_pem_x509_csr(csr_pem)
    except (*UNREADABLE, TypeError, UnsupportedAlgorithm) as cause:
        raise InvalidRequestError(f"not a valid PEM signing request: {cause}") from cause
