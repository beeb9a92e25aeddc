"""Create the CA that replaces another, and apply a rotation to a list of trusted CAs."""

from collections.abc import Sequence
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from nomadpy.pki.certificate_authority import (
    CA_NAME,
    UNREADABLE,
    authority_identifier,
    certificate_builder,
    certificate_pem,
    create_ca,
    key_usage,
    load_ca,
    moment,
    signature_hash,
)

CA_DAYS = 20 * 365


class Successor(NamedTuple):
    """A new CA as PEM. link: its name and public key, signed by the old CA."""

    certificate: bytes
    key: bytes
    link: bytes


class CaChanges(NamedTuple):
    """The changes that rotations make to a CA file: the cluster's current and retired CAs, as PEM."""

    current: tuple[bytes, ...] = ()
    retired: tuple[bytes, ...] = ()

    def apply(self, trusted: Sequence[x509.Certificate]) -> list[x509.Certificate]:
        """Return the current CAs, then the entries of `trusted` that the cluster does not manage."""
        current = [x509.load_pem_x509_certificate(pem) for pem in self.current]
        managed = [*current, *map(x509.load_pem_x509_certificate, self.retired)]
        return [*current, *(ca for ca in trusted if ca not in managed)]


def create_successor(ca_cert: bytes, ca_key: bytes, *, label: str, now_ns: int) -> Successor:
    """label: makes the name unique, because verifiers look up issuers by name. Raises ConfigError."""
    old, signer = load_ca(ca_cert, ca_key)
    # If the clock is ahead, a CA that begins now would lock everyone out once it is right.
    begins = old.not_valid_before_utc
    certificate, key = create_ca(f"{CA_NAME} {label}", CA_DAYS, now_ns=now_ns, begins=begins)
    new, new_key = load_ca(certificate, key)
    lifetime = min(old.not_valid_after_utc, new.not_valid_after_utc) - moment(now_ns)
    link = (
        certificate_builder(
            new.subject, old.subject, new_key.public_key(), now_ns, lifetime, begins
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(key_usage(authority=True), critical=True)
        .add_extension(authority_identifier(old), critical=False)
        .sign(signer, signature_hash(signer))
    )
    return Successor(certificate, key, certificate_pem(link))


def unexpired(chain: Sequence[bytes], now_ns: int) -> bytes:
    """Return the links up to the first expired one: some TLS clients reject a chain that contains any."""
    links = b""
    for pem in chain:
        if x509.load_pem_x509_certificate(pem).not_valid_after_utc <= moment(now_ns):
            break
        links += pem
    return links


def issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Whether `issuer` signed the certificate directly."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def succeeds(ca_cert: bytes, chain: bytes, earlier_cas: bytes) -> bool:
    """Whether `chain` proves that a CA is, or has replaced, one of `earlier_cas`. All are PEM."""
    try:
        ca = x509.load_pem_x509_certificate(ca_cert)
        earlier = x509.load_pem_x509_certificates(earlier_cas)
        links = x509.load_pem_x509_certificates(chain) if chain.strip() else []
    except UNREADABLE:
        return False
    if ca in earlier:
        return True
    if not links or links[0].public_key() != ca.public_key():
        return False
    for link, following in zip(links, [*links[1:], None], strict=True):
        if any(issued_by(link, earlier_ca) for earlier_ca in earlier):
            return True
        if following is None or not issued_by(link, following):
            break
    return False
