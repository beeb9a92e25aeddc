"""Certificates and CSRs for which `cryptography` raises something other than ValueError."""

import base64
import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from nomadpy.pki import requests
from nomadpy.pki.certificate_authority import load_ca, private_key_pem
from nomadpy.pki.tls import identity_of, load_material
from nomadpy.runtime.errors import ConfigError, InvalidRequestError, PermissionDeniedError

KEY = ec.generate_private_key(ec.SECP256R1())
NAMES = [x509.DNSName("web")]
EDITS = {
    # issuerAltName becomes a second subjectAltName.
    "duplicate extension": (b"\x06\x03\x55\x1d\x12", b"\x06\x03\x55\x1d\x11"),
    "x400 address": (b"\x82\x03web", b"\xa3\x03\x02\x01\x00"),
}


def request(old: bytes, new: bytes) -> bytes:
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    for extension in (x509.SubjectAlternativeName(NAMES), x509.IssuerAlternativeName(NAMES)):
        builder = builder.add_extension(extension, critical=False)
    der = builder.sign(KEY, hashes.SHA256()).public_bytes(Encoding.DER).replace(old, new, 1)
    body = base64.encodebytes(der)
    return b"-----BEGIN CERTIFICATE REQUEST-----\n%s-----END CERTIFICATE REQUEST-----\n" % body


def certificate(old: bytes, new: bytes) -> bytes:
    day = datetime(2026, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(x509.Name([]), x509.Name([]), KEY.public_key(), 1, day, day)
    for extension in (x509.SubjectAlternativeName(NAMES), x509.IssuerAlternativeName(NAMES)):
        builder = builder.add_extension(extension, critical=False)
    der = builder.sign(KEY, hashes.SHA256()).public_bytes(Encoding.DER).replace(old, new, 1)
    return ssl.DER_cert_to_PEM_cert(der).encode()


@pytest.mark.parametrize("edit", [*EDITS, "version"])
def test_a_request_that_cannot_be_read_is_invalid(edit: str) -> None:
    with pytest.raises(InvalidRequestError):
        requests.names_of_request(request(*EDITS.get(edit, (b"\2\1\0", b"\2\1\1"))))


@pytest.mark.parametrize("edit", [*EDITS, "version"])
def test_a_certificate_that_cannot_be_read_is_a_config_error(edit: str) -> None:
    pem = certificate(*EDITS.get(edit, (b"\2\1\2", b"\2\1\7")))
    with pytest.raises(ConfigError):
        requests.names_of_certificate(pem)
    with pytest.raises(ConfigError):
        load_ca(pem, private_key_pem(KEY))


def test_a_certificate_of_an_unknown_version_is_rejected(tmp_path: Path) -> None:
    pem, path = certificate(b"\2\1\2", b"\2\1\7"), tmp_path / "ca.pem"
    path.write_bytes(pem)
    with pytest.raises(ConfigError, match="no usable PEM certificate"):
        load_material(path, path, path)
    with pytest.raises(ConfigError):
        requests.fingerprint(pem)
    with pytest.raises(PermissionDeniedError):
        identity_of(ssl.PEM_cert_to_DER_cert(pem.decode()))
