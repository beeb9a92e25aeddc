"""Calls that check tokens and sign the identities of nodes and tasks."""

from __future__ import annotations

from typing import Literal

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions


class NodeIntroduction(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ACL.CreateClientIntroductionToken. node_name "": any. ttl: nanoseconds, 0 the server's default."""

    node_name: str = ""
    node_pool: str = ""
    ttl: int = 0
    options: WriteOptions = WriteOptions()


class NodeIdentityRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Node.SignIdentity: a node asks for its own identity."""

    node_id: str
    secret_id: str


class NodeIdentityReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """jwt: the signed identity. expires_ns: when it ends."""

    jwt: str
    expires_ns: int


class AccessRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ACL.Identify: whose a token is; "" asks for callers without one."""

    token: str = ""

    def __repr__(self) -> str:
        """What may be logged: no secret."""
        return "AccessRequest()"


class AccessReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """found: False for a token that is unknown or has expired; expired says which. open: the cluster has no access control.

    rules: the texts of the policies that its rights follow from. expires_ns: 0 never.
    """

    found: bool = False
    expired: bool = False
    open: bool = False
    kind: Literal["anonymous", "token", "workload", "node"] = "token"
    accessor_id: str = ""
    name: str = ""
    management: bool = False
    rules: list[str] = []
    expires_ns: int = 0


class TaskCertificateRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """csr_pem: a signing request whose subject and extensions are ignored; only its key is used."""

    node_id: str
    secret_id: str
    alloc_id: str
    task: str
    csr_pem: bytes


class TaskCertificateReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """certificate_pem: leaf first, then intermediates. bundle_pem: the roots tasks trust."""

    certificate_pem: bytes
    bundle_pem: bytes
    not_after_ns: int


class SignIdentitiesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """All workload identities of one task of an allocation that this node holds."""

    node_id: str
    secret_id: str
    alloc_id: str
    task: str


class SignedIdentity(Call, frozen=True, kw_only=True, omit_defaults=True):
    """name: "default" or the identity block's. expires_ns: 0 never."""

    name: str
    jwt: str
    expires_ns: int = 0


class SignIdentitiesReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    identities: list[SignedIdentity] = []
