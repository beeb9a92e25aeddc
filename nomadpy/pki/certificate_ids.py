"""The identifiers that revocation and rotation use: key digests, serial numbers and CA fingerprints."""

import functools
import hashlib
import re
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from nomadpy.pki.certificate_authority import UNREADABLE
from nomadpy.pki.pem import plain_pem
from nomadpy.pki.requests import fingerprint
from nomadpy.runtime.errors import InvalidRequestError

MAX_CERTIFICATE_BYTES = 64 * 1024
_SERIAL = re.compile(r"[0-9a-f]{1,64}")


class CertificateIds(NamedTuple):
    """key: the same digest as `requests.key_digest`. serial: lowercase hexadecimal without leading zeros."""

    key: str
    serial: str
    not_after_ns: int


def ids_of(certificate: x509.Certificate) -> CertificateIds:
    """Raises ValueError if the public key cannot be read."""
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    try:
        public = certificate.public_key().public_bytes(*form)
    except UnsupportedAlgorithm as cause:
        raise ValueError(str(cause)) from cause
    return CertificateIds(
        key=hashlib.sha256(public).hexdigest()[:32],
        serial=format(certificate.serial_number, "x"),
        not_after_ns=int(certificate.not_valid_after_utc.timestamp()) * 1_000_000_000,
    )


def describe_leaf(pem: bytes) -> tuple[CertificateIds, str]:
    """Return the identifiers and subject of the first certificate. Raises InvalidRequestError, also for a CA."""
    if len(pem) > MAX_CERTIFICATE_BYTES:
        raise InvalidRequestError(f"the certificate is larger than {MAX_CERTIFICATE_BYTES} bytes")
    try:
        certificate = x509.load_pem_x509_certificate(plain_pem(pem))
        is_ca = any(
            isinstance(extension.value, x509.BasicConstraints) and extension.value.ca
            for extension in certificate.extensions
        )
        description = (
            ids_of(certificate),
            certificate.subject.rfc4514_string().removeprefix("CN=")[:128],
        )
    except UNREADABLE as cause:
        raise InvalidRequestError(f"not a PEM certificate: {cause}") from cause
    if is_ca:
        raise InvalidRequestError(
            f'"{description[1]}" is a CA certificate, which cannot be revoked. To replace the CA, run '
            "`nomadpy cluster rotate-ca`"
        )
    return description


def parse_serial(text: str) -> str:
    """Normalize a serial number as OpenSSL or `tls cert info` prints it. Raises InvalidRequestError."""
    digits = text.strip().lower().removeprefix("serial=").removeprefix("0x").replace(":", "")
    if _SERIAL.fullmatch(digits) is None:
        raise InvalidRequestError(
            f"serial number {text[:80]!r} must be 1 to 64 hexadecimal digits; find it with "
            "`nomadpy tls cert info FILE`"
        )
    return format(int(digits, 16), "x")


@functools.lru_cache(maxsize=64)
def ca_id(pem: bytes) -> str:
    """Return a CA certificate's SHA-256 fingerprint in hexadecimal. Raises ConfigError."""
    return fingerprint(pem).hex()
