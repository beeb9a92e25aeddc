"""Load and validate the TLS files, build TLS contexts, and identify peers.

RPC always uses mutual TLS, with certificates from the cluster's CA. The dialer also verifies
the peer's role and region by using `check_hostname` with the name `<role>.<region>.nomad`.
"""

import hashlib
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import NameOID

from nomadpy.pki.certificate_authority import UNREADABLE, certificate_pem, moment
from nomadpy.pki.certificate_ids import ids_of
from nomadpy.pki.issuing import read_pem
from nomadpy.pki.pem import load_certificate
from nomadpy.pki.roles import POOL_URI, Identity, parse_common_name
from nomadpy.pki.rotation import CaChanges, issued_by
from nomadpy.runtime.errors import ConfigError, PermissionDeniedError

_VERSIONS = {"tls12": ssl.TLSVersion.TLSv1_2, "tls13": ssl.TLSVersion.TLSv1_3}
RPC_MINIMUM = "tls13"
HTTPS_MINIMUM = "tls12"

# TLS 1.2 suites, where the configuration allows 1.2: forward secrecy and authenticated encryption only.
_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
_UNCHANGED = CaChanges()


class TLSMaterial(msgspec.Struct, frozen=True, kw_only=True):
    """This agent's certificate, key and CA, as files because OpenSSL loads the key from a file.

    `ca_pem` holds only the certificates from the CA file, because OpenSSL rejects the names and
    comments that tools write between them. `identity`, `not_before_ns` and `not_after_ns`
    describe this agent's certificate. `ca_not_after_ns` is the latest CA expiration; there are
    two CAs during a rotation. `trusted` holds the CA fingerprints, and `issuer` that of the
    issuing CA. `read_again` applies `ca_changes` to the CA file.
    """

    ca_file: Path
    certificate_file: Path
    key_file: Path
    ca_pem: str
    identity: Identity
    not_after_ns: int
    not_before_ns: int = 0
    ca_not_after_ns: int = 0
    trusted: tuple[str, ...] = ()
    issuer: str = ""
    ca_changes: CaChanges = _UNCHANGED

    def read_again(self, *, now_ns: int | None = None) -> TLSMaterial:
        """Reload the files. Raises ConfigError like `load_material`."""
        return load_material(
            self.ca_file,
            self.certificate_file,
            self.key_file,
            now_ns=now_ns,
            ca_changes=self.ca_changes,
        )


def load_material(
    ca_file: Path,
    certificate_file: Path,
    key_file: Path,
    *,
    now_ns: int | None = None,
    ca_changes: CaChanges = _UNCHANGED,
) -> TLSMaterial:
    """Read and validate the files. Every problem raises ConfigError with the file and the reason.

    If `now_ns` is given, a certificate that has expired or is not valid yet is also an error.
    """
    cas = ca_changes.apply(_certificates(ca_file, read_pem(ca_file)))
    chain = _certificates(certificate_file, read_pem(certificate_file))
    leaf = chain[0]
    _check_key(leaf, certificate_file, key_file)
    issuer = _check_chain(chain, cas, certificate_file, ca_file)
    if now_ns is not None:
        _check_validity(leaf, certificate_file, now_ns)
    try:
        identity = _identify(leaf)
    except PermissionDeniedError as cause:
        raise ConfigError(f"{certificate_file}: {cause}") from cause
    return TLSMaterial(
        ca_file=ca_file,
        certificate_file=certificate_file,
        key_file=key_file,
        ca_pem="".join(certificate_pem(ca).decode("ascii") for ca in cas),
        identity=identity,
        not_after_ns=_expiry_ns(leaf),
        not_before_ns=int(leaf.not_valid_before_utc.timestamp()) * 1_000_000_000,
        ca_not_after_ns=max(map(_expiry_ns, cas)),
        trusted=tuple(map(_fingerprint, cas)),
        issuer=_fingerprint(issuer),
        ca_changes=ca_changes,
    )


def rpc_server_context(material: TLSMaterial, minimum: str = RPC_MINIMUM) -> ssl.SSLContext:
    """Accept only peers with a certificate from our CA. `minimum` is tls12 or tls13."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _configure_context(context, material, minimum)
    context.verify_mode = ssl.CERT_REQUIRED
    # Disable resumption, because a resumed session would not verify the certificate again.
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET
    return context


def rpc_client_context(material: TLSMaterial, minimum: str = RPC_MINIMUM) -> ssl.SSLContext:
    """Present our certificate. Dial with server_hostname=common_name(role, region) to verify the
    peer's role.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _configure_context(context, material, minimum)
    context.check_hostname = True
    context.hostname_checks_common_name = False
    return context


def https_server_context(
    material: TLSMaterial, *, verify_client: bool, minimum: str = HTTPS_MINIMUM, ciphers: str = ""
) -> ssl.SSLContext:
    """Return the HTTP API's context. verify_client: reject clients without a certificate from our CA.

    ciphers: an OpenSSL cipher list that replaces the default one for TLS 1.2.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _configure_context(context, material, minimum)
    if ciphers:
        context.set_ciphers(ciphers)
    context.verify_mode = ssl.CERT_REQUIRED if verify_client else ssl.CERT_NONE
    if verify_client:
        # As with RPC, a resumed session would outlive the trust in its client's CA.
        context.num_tickets = 0
        context.options |= ssl.OP_NO_TICKET
    context.set_alpn_protocols(["http/1.1"])
    return context


def renew_https(context: ssl.SSLContext, material: TLSMaterial) -> None:
    """Use these certificates, and only this CA, for future handshakes. Raises ConfigError without
    changing anything.

    `context` is the one that the listeners hold. It delegates each handshake to a new context,
    because a reloaded context would keep trusting its old CA, and keep its old certificate if
    the key type changed.
    """
    renewed = https_server_context(
        material,
        verify_client=context.verify_mode is ssl.CERT_REQUIRED,
        minimum=_name_of(context.minimum_version),
    )

    def switch_context(
        connection: ssl.SSLObject, _server_name: str | None, _: ssl.SSLContext
    ) -> None:
        connection.context = renewed

    # OpenSSL calls this in every handshake, even without SNI.
    context.sni_callback = switch_context


def identity_of(certificate: Mapping[str, Any] | bytes) -> Identity:
    """Return a verified peer's identity, from `getpeercert()` or DER bytes. Only DER provides a fingerprint.

    Raises PermissionDeniedError unless there is exactly one common name, and it is `<role>.<region>.nomad`.
    """
    if isinstance(certificate, bytes):
        try:
            parsed = x509.load_der_x509_certificate(certificate)
        except UNREADABLE as cause:
            raise PermissionDeniedError(f"not a certificate: {cause}") from cause
        return _identify(parsed)
    names = [
        value
        for relative in certificate.get("subject", ())
        for key, value in relative
        if key == "commonName"
    ]
    return parse_common_name(_single_name(names))


def peer_identity(connection: ssl.SSLObject | ssl.SSLSocket) -> Identity:
    """Return the peer's identity on an established mutual TLS connection. Raises PermissionDeniedError."""
    encoded = connection.getpeercert(binary_form=True)
    if not encoded or not connection.getpeercert():
        raise PermissionDeniedError("the peer did not present a certificate")
    return identity_of(encoded)


def _identify(certificate: x509.Certificate) -> Identity:
    try:
        name, ids = _only_common_name(certificate), ids_of(certificate)
        node_pool = _node_pool(certificate)
    except UNREADABLE as cause:
        raise PermissionDeniedError(f"unreadable certificate: {cause}") from cause
    identity = parse_common_name(name, fingerprint=_fingerprint(certificate))
    return msgspec.structs.replace(identity, node_pool=node_pool, **ids._asdict())


def _node_pool(certificate: x509.Certificate) -> str:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ""
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return next((uri.removeprefix(POOL_URI) for uri in uris if uri.startswith(POOL_URI)), "")


def minimum_version(name: str) -> ssl.TLSVersion:
    """Convert tls12 or tls13 to a TLS version. Raises ConfigError for older versions."""
    version = _VERSIONS.get(name)
    if version is None:
        raise ConfigError(f"tls_min_version {name!r} is not supported; use tls12 or tls13")
    return version


def _name_of(version: int) -> str:
    return next(name for name, known in _VERSIONS.items() if known == version)


def _configure_context(context: ssl.SSLContext, material: TLSMaterial, minimum: str) -> None:
    context.minimum_version = minimum_version(minimum)
    context.set_ciphers(_CIPHERS)
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    # The CA file may contain only an intermediate CA, which is then trusted without its issuer.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        load_certificate(context, material.certificate_file, material.key_file)
    except (OSError, ssl.SSLError) as cause:
        raise ConfigError(
            f"{material.certificate_file} with {material.key_file}: {cause}"
        ) from cause
    try:
        context.load_verify_locations(cadata=material.ca_pem)
    except (ValueError, ssl.SSLError) as cause:
        raise ConfigError(f"{material.ca_file}: {cause}") from cause


def _certificates(path: Path, pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except UNREADABLE as cause:
        raise ConfigError(
            f"{path}: no usable PEM certificate: {_format_hint(pem) or cause}"
        ) from cause


def _format_hint(data: bytes) -> str:
    """Identify a non-PEM file and explain how to convert it. Returns "" if the format is unknown."""
    if not data.strip():
        return "the file is empty"
    if data[:1] == b"\x30":
        return (
            "the file is DER-encoded; convert it with `openssl x509 -inform der` (certificate), "
            "`openssl pkey -inform der` (key) or `openssl pkcs12 -nodes` (PKCS#12)"
        )
    return ""


def _check_key(leaf: x509.Certificate, certificate_file: Path, key_file: Path) -> None:
    pem = read_pem(key_file)
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as cause:
        reason = _format_hint(pem) or cause
        raise ConfigError(f"{key_file}: not an unencrypted PEM private key: {reason}") from cause
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    if key.public_key().public_bytes(*form) != leaf.public_key().public_bytes(*form):
        raise ConfigError(f"{key_file}: the key does not match {certificate_file}")


def _check_chain(
    chain: list[x509.Certificate],
    cas: list[x509.Certificate],
    certificate_file: Path,
    ca_file: Path,
) -> x509.Certificate:
    """Return the trusted CA that the leaf chains to, through the certificates sent with it. Raises ConfigError."""
    current, intermediates = chain[0], chain[1:]
    while (
        ca := next((candidate for candidate in cas if issued_by(current, candidate)), None)
    ) is None:
        issuer = next(
            (candidate for candidate in intermediates if issued_by(current, candidate)), None
        )
        if issuer is None:
            raise ConfigError(
                f"{certificate_file}: not issued by the CA in {ca_file}; the issuer of "
                f"{_name(current)} is {current.issuer.rfc4514_string()!r}. Add the issuer's "
                f"certificate to {ca_file} or, if it is an intermediate CA, append it to "
                f"{certificate_file}"
            )
        intermediates.remove(issuer)
        current = issuer
    return ca


def _name(certificate: x509.Certificate) -> str:
    return repr(certificate.subject.rfc4514_string())


def _check_validity(leaf: x509.Certificate, path: Path, now_ns: int) -> None:
    now = moment(now_ns)
    if now > leaf.not_valid_after_utc:
        raise ConfigError(
            f"{path}: expired at {leaf.not_valid_after_utc:%Y-%m-%dT%H:%M:%SZ}. Run `nomadpy cluster join` with a new "
            "token, or replace the file if you issue certificates yourself"
        )
    if now < leaf.not_valid_before_utc:
        raise ConfigError(
            f"{path}: not valid before {leaf.not_valid_before_utc:%Y-%m-%dT%H:%M:%SZ}"
        )


def _only_common_name(certificate: x509.Certificate) -> str:
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return _single_name([str(name.value) for name in names])


def _single_name(names: list[str]) -> str:
    if len(names) != 1:
        raise PermissionDeniedError(
            f"the certificate must have exactly one common name, but has {len(names)}"
        )
    return names[0]


def _expiry_ns(certificate: x509.Certificate) -> int:
    return int(certificate.not_valid_after_utc.timestamp()) * 1_000_000_000


def _fingerprint(certificate: x509.Certificate) -> str:
    return hashlib.sha256(certificate.public_bytes(serialization.Encoding.DER)).hexdigest()
