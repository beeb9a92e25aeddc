"""Certificates for ingress host names. Private keys are stored encrypted, and only clients receive them."""

from typing import Literal, NamedTuple

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions, WriteOptions

PLACEHOLDER_NAME = "nomadpy: certificate not issued yet"
"""The subject of the certificate that a node serves until ACME has issued one."""

Kind = Literal["acme", "cluster", "reference", "uploaded", "account"]
"""The first three are named by a host: its certificate from ACME or the cluster CA, or its use of an uploaded one.
An `account` is named by its ACME directory, and has the namespace ""."""
CertificateKey = tuple[str, str, str]
"""Namespace, kind and name."""


class WantedCertificate(NamedTuple):
    """A host name that a job serves over HTTPS. source: "acme", "cluster", an uploaded certificate's name, or "" for the default."""

    namespace: str
    job_id: str
    host_name: str
    source: str = ""


class StoredCertificate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A certificate and the state of its issuance. Times are Unix nanoseconds.

    jobs: those that use the host name. uploaded: the certificate that a `reference` names. issuer: the ACME directory, the CA's
    fingerprint, or an account's key thumbprint. attempts: the orders since the last success. retry_ns: no order starts before this.
    """

    namespace: str
    kind: Kind
    name: str
    jobs: tuple[str, ...] = ()
    uploaded: str = ""
    chain_pem: str = ""
    sealed: Sealed | None = None
    dns_names: tuple[str, ...] = ()
    issuer: str = ""
    not_before_ns: int = 0
    not_after_ns: int = 0
    error: str = ""
    attempts: int = 0
    retry_ns: int = 0
    is_rate_limited: bool = False
    create_index: int = 0
    modify_index: int = 0

    @property
    def key(self) -> CertificateKey:
        """The row's key."""
        return self.namespace, self.kind, self.name

    def covers(self, host_name: str) -> bool:
        """Whether the certificate is valid for a host name. A wildcard matches one label."""
        return host_name in self.dns_names or f"*.{host_name.partition('.')[2]}" in self.dns_names


class IngressCertificate(Wire, frozen=True, kw_only=True):
    """A certificate in API responses. `status` is valid, pending, renewing, failing, expired or unused. Times are Unix
    nanoseconds, or 0.
    """

    namespace: str
    name: str
    source: str
    status: str
    host_names: list[str]
    jobs: list[str]
    expiry_time: int
    retry_time: int
    error: str
    certificate: str
    modify_index: int


class CertificateUpload(Wire, frozen=True, kw_only=True):
    """A certificate chain, leaf first, and its unencrypted private key, both PEM."""

    name: str = ""
    certificate: str = ""
    private_key: str = ""

    def __repr__(self) -> str:
        """Omit the key."""
        return f"CertificateUpload({self.name!r})"


class CertificateWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Ingress.UploadCertificate."""

    upload: CertificateUpload
    options: WriteOptions = WriteOptions()


class BundlesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Ingress.Bundles: a client waits until the certificates differ from those with its `mark`."""

    node_id: str
    secret_id: str
    mark: str = ""
    options: QueryOptions = QueryOptions()


class Bundle(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A chain followed by its private key. Serve it only for `host_names`, whatever other names it has."""

    host_names: list[str]
    pem: str

    def __repr__(self) -> str:
        """Omit the key."""
        return f"Bundle({self.host_names})"


class Bundles(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What a client needs to terminate TLS. `bundles` is empty if `mark` is the request's.

    For the hosts in `challenge_hosts`, the response to `/.well-known/acme-challenge/TOKEN` is `TOKEN.THUMBPRINT` (RFC 8555, 8.3).
    """

    mark: str = ""
    bundles: list[Bundle] = msgspec.field(default_factory=list)
    challenge_hosts: list[str] = msgspec.field(default_factory=list)
    thumbprint: str = ""


class ChallengeRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientIngress.Challenge: the leader checks whether a node would pass a host name's HTTP-01 challenge."""

    node_id: str
    host_name: str
    thumbprint: str


class ChallengeStatus(Call, frozen=True, kw_only=True, omit_defaults=True):
    """problem: why waiting will not make the node ready, or ""."""

    is_ready: bool = False
    problem: str = ""
