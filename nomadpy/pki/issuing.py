"""Issue certificates for servers, clients and operators, and write the files for `tls ca create`.

This is the package's entry point for issuing certificates, including task (workload.py) and CA
certificates. Private keys are returned as PEM bytes or written to files with mode 0600.
"""

import ipaddress
import os
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from nomadpy.pki.certificate_authority import (
    CA_DAYS,
    CA_NAME,
    MAX_DAYS,
    PublicKey,
    authority_identifier,
    certificate_builder,
    certificate_pem,
    create_ca,
    key_usage,
    load_ca,
    moment,
    private_key_pem,
    signature_hash,
)
from nomadpy.pki.pem import plain_pem
from nomadpy.pki.roles import DOMAIN, POOL_URI, common_name
from nomadpy.runtime.errors import ConfigError, ConflictError
from nomadpy.runtime.files.atomic_file import sync_path
from nomadpy.runtime.files.presence import exists

CERTIFICATE_DAYS = 365

_EXTENDED_USES = {
    "server": [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH],
    "client": [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH],
    "cli": [ExtendedKeyUsageOID.CLIENT_AUTH],
}


def issue_certificate(
    ca_cert: bytes,
    ca_key: bytes,
    role: str,
    region: str,
    *,
    names: Sequence[str] = (),
    ips: Sequence[str] = (),
    days: float = CERTIFICATE_DAYS,
    now_ns: int,
) -> tuple[bytes, bytes]:
    """Return the PEM (certificate, private key) for a server, client or CLI in a region.

    names, ips: alternative names in addition to the common name, localhost and 127.0.0.1. `days` can be negative,
    because tests need expired certificates. Raises ConfigError for invalid input.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = certify(
        ca_cert,
        ca_key,
        key.public_key(),
        role,
        region,
        names=names,
        ips=ips,
        days=days,
        now_ns=now_ns,
    )
    return certificate, private_key_pem(key)


def certify(
    ca_cert: bytes,
    ca_key: bytes,
    public: PublicKey,
    role: str,
    region: str,
    *,
    names: Sequence[str] = (),
    ips: Sequence[str] = (),
    days: float = CERTIFICATE_DAYS,
    now_ns: int,
    node_pool: str = "",
) -> bytes:
    """Return a PEM certificate for an agent that generated its own key. See `issue_certificate` for
    the arguments.

    It never outlives the CA. node_pool: the only pool in which its holder can register.
    """
    name = common_name(role, region)
    ca, signer = load_ca(ca_cert, ca_key)
    lifetime = min(timedelta(days=min(days, MAX_DAYS)), ca.not_valid_after_utc - moment(now_ns))
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    pools = [x509.UniformResourceIdentifier(POOL_URI + node_pool)] if node_pool else []
    alternatives = x509.SubjectAlternativeName([*_alternative_names(name, names, ips), *pools])
    usage = key_usage(authority=False, encipher=isinstance(public, rsa.RSAPublicKey))
    builder = (
        certificate_builder(subject, ca.subject, public, now_ns, lifetime)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage(_EXTENDED_USES[role]), critical=False)
        .add_extension(authority_identifier(ca), critical=False)
        .add_extension(alternatives, critical=False)
    )
    return certificate_pem(builder.sign(signer, signature_hash(signer)))


def write_ca(
    folder: Path,
    *,
    name: str = CA_NAME,
    days: int = CA_DAYS,
    domain: str = DOMAIN,
    subject: Mapping[str, str] | None = None,
    domains: Sequence[str] = (),
    now_ns: int,
) -> tuple[Path, Path]:
    """Create a CA, write `<domain>-agent-ca.pem` and `-key.pem`, and return both paths.

    Raises ConflictError when either exists: a CA is never overwritten.
    """
    certificate_file = folder / f"{domain}-agent-ca.pem"
    key_file = folder / f"{domain}-agent-ca-key.pem"
    _reject_existing(certificate_file, key_file)
    certificate, key = create_ca(name, days, now_ns=now_ns, subject=subject, domains=domains)
    _write_pair(certificate_file, certificate, key_file, key)
    return certificate_file, key_file


def write_certificate(
    folder: Path,
    ca_cert_file: Path,
    ca_key_file: Path,
    role: str,
    region: str = "global",
    *,
    names: Sequence[str] = (),
    ips: Sequence[str] = (),
    days: float = CERTIFICATE_DAYS,
    now_ns: int,
) -> tuple[Path, Path]:
    """Issue a certificate and write `<region>-<role>-nomad.pem` and `-key.pem`; return both paths.

    Raises ConflictError when either exists, ConfigError when the CA's files cannot be read or used.
    """
    stem = f"{region}-{role}-{DOMAIN}"
    certificate_file, key_file = folder / f"{stem}.pem", folder / f"{stem}-key.pem"
    common_name(role, region)
    _reject_existing(certificate_file, key_file)
    certificate, key = issue_certificate(
        read_pem(ca_cert_file),
        read_pem(ca_key_file),
        role,
        region,
        names=names,
        ips=ips,
        days=days,
        now_ns=now_ns,
    )
    _write_pair(certificate_file, certificate, key_file, key)
    return certificate_file, key_file


def read_pem(path: Path) -> bytes:
    """Return the PEM blocks of a file. Raises ConfigError with the filename and reason."""
    try:
        return plain_pem(path.read_bytes())
    except OSError as cause:
        raise ConfigError(f"cannot read {path}: {cause.strerror}") from cause


def _alternative_names(
    name: str, names: Sequence[str], ips: Sequence[str]
) -> list[x509.GeneralName]:
    general_names: list[x509.GeneralName] = []
    for dns in dict.fromkeys((name, "localhost", *names)):
        try:
            general_names.append(x509.DNSName(dns))
        except ValueError as cause:
            raise ConfigError(f"{dns!r} is not a DNS name: {cause}") from cause
    for address in dict.fromkeys(("127.0.0.1", *ips)):
        try:
            general_names.append(x509.IPAddress(ipaddress.ip_address(address)))
        except ValueError as cause:
            raise ConfigError(f"{address!r} is not an IP address") from cause
    return general_names


def _reject_existing(*paths: Path) -> None:
    for path in paths:
        if exists(path):
            raise ConflictError(f"{path} already exists and will not be overwritten")


def _write_pair(certificate_file: Path, certificate: bytes, key_file: Path, key: bytes) -> None:
    _write_new(key_file, key, 0o600)
    _write_new(certificate_file, certificate, 0o644)


def _write_new(path: Path, content: bytes, mode: int) -> None:
    """Create the file with its final mode, so that a key is never readable by others, not even briefly."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except FileExistsError as cause:
        raise ConflictError(f"{path} already exists and will not be overwritten") from cause
    except OSError as cause:
        raise ConfigError(f"cannot write {path}: {cause.strerror}") from cause
    with os.fdopen(descriptor, "wb") as file:
        os.fchmod(descriptor, mode)
        file.write(content)
    sync_path(path)
    sync_path(path.parent)
