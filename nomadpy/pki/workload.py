"""Issue short-lived task certificates from a CA stored in the cluster state.

The name is a URI, `spiffe://REGION.nomad/ns/NS/job/JOB/group/GROUP/task/TASK`. SPIFFE allows
letters, digits, `.`, `-` and `_`, up to 2048 bytes. Other characters are escaped as `_xHEX_`,
using the uppercase hex of their UTF-8 bytes; see docs/how-to/certificates.md for the full rule.
Only the public key is taken from a signing request, so a task cannot request another task's
name.
"""

import hashlib
import re
from collections.abc import Sequence
from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from nomadpy.pki.certificate_authority import (
    authority_identifier,
    certificate_builder,
    certificate_pem,
    create_ca,
    key_usage,
    load_ca,
    moment,
    signature_hash,
)
from nomadpy.pki.requests import key_of_request
from nomadpy.pki.roles import DOMAIN
from nomadpy.runtime.errors import ConfigError

AUTHORITY_DAYS = 3650
TTL_S = 24 * 3600

MAX_URI = 2048
MAX_SEGMENT = 448
"""The limit for a name in an oversized URI. Four such names leave room for the rest."""

_ENCODED = re.compile(r"[^A-Za-z0-9._-]+|_(?=x(?:[0-9A-F]{2}|SHA256_))")
"""Characters escaped as `_xHEX_`: those that SPIFFE disallows, and underscores that would look like
an escape.
"""

_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_HOST = re.compile(rf"(?=.{{1,253}}$){_LABEL}(\.{_LABEL})*")


def trust_domain(region: str) -> str:
    """Return `REGION.nomad` in lowercase, as SPIFFE requires."""
    return f"{_segment(region).lower()}.{DOMAIN}"


def spiffe_id(region: str, namespace: str, job: str, group: str, task: str) -> str:
    """Return a task's URI. Names are escaped so that one task cannot impersonate another."""
    parts = {"ns": namespace, "job": job, "group": group, "task": task}
    segments = {kind: _segment(name) for kind, name in parts.items()}
    uri = _uri(region, segments)
    if len(uri) <= MAX_URI:
        return uri
    return _uri(region, {kind: _shortened(segment) for kind, segment in segments.items()})


def job_identity(region: str, namespace: str, job: str) -> str:
    """Return the URI prefix of a job's tasks, unless their names are long enough to be shortened."""
    return _uri(region, {"ns": _segment(namespace), "job": _segment(job)}) + "/"


def _uri(region: str, segments: dict[str, str]) -> str:
    path = "/".join(f"{kind}/{segment}" for kind, segment in segments.items())
    return f"spiffe://{trust_domain(region)}/{path}"


def create_workload_ca(
    domain: str, *, now_ns: int, days: int = AUTHORITY_DAYS
) -> tuple[bytes, bytes]:
    """Return the PEM (certificate, private key) of a workload CA for a trust domain such as
    `global.nomad`.
    """
    # A leader whose clock is ahead rotates its keys, and their CA must work once the clock is right.
    return create_ca(
        f"Nomad workload CA {domain}"[:64],
        days,
        now_ns=now_ns,
        uri=f"spiffe://{domain}",
        begins=moment(0),
    )


def sign_task_certificate(
    ca_cert: bytes,
    ca_key: bytes,
    csr_pem: bytes,
    spiffe_id: str,
    dns_names: Sequence[str] = (),
    *,
    ttl_s: float = TTL_S,
    now_ns: int,
) -> bytes:
    """Return a PEM certificate for client and server use, identified by the URI `spiffe_id`.

    `dns_names` are extra names for clients that verify hostnames. Anything but a plain hostname
    (a wildcard or non-ASCII name) is omitted, because the URI is authoritative. The certificate
    never outlives the CA. Raises InvalidRequestError for an invalid signing request, and
    ConfigError for an invalid CA or name.
    """
    public = key_of_request(csr_pem)
    ca, signer = load_ca(ca_cert, ca_key)
    now = moment(now_ns)
    expiry = min(now + timedelta(seconds=ttl_s), ca.not_valid_after_utc)
    if expiry <= now:
        raise ConfigError("the workload CA has expired, or the TTL is not greater than zero")
    try:
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(spiffe_id)]
        names += [x509.DNSName(n) for n in dict.fromkeys(dns_names) if _HOST.fullmatch(n)]
    except ValueError as cause:
        raise ConfigError(f"invalid name for a task certificate: {cause}") from cause
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
    usage = key_usage(authority=False, encipher=isinstance(public, rsa.RSAPublicKey))
    certificate = (
        certificate_builder(x509.Name([]), ca.subject, public, now_ns, expiry - now)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(authority_identifier(ca), critical=False)
        # Critical, because the subject is empty.
        .add_extension(x509.SubjectAlternativeName(names), critical=True)
        .sign(signer, signature_hash(signer))
    )
    return certificate_pem(certificate)


def _segment(name: str) -> str:
    if name.strip(".") == "":
        # A segment of dots would be read as a relative path.
        return _hexadecimal(name)
    return _ENCODED.sub(lambda match: _hexadecimal(match[0]), name)


def _hexadecimal(text: str) -> str:
    return f"_x{text.encode().hex().upper()}_"


def _shortened(segment: str) -> str:
    """Limit a segment to MAX_SEGMENT characters. A truncated segment ends with a digest of the original."""
    if len(segment) <= MAX_SEGMENT:
        return segment
    end = f"_xSHA256_{hashlib.sha256(segment.encode()).hexdigest()}"
    return segment[: MAX_SEGMENT - len(end)] + end
