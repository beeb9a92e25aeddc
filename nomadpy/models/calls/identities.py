"""Calls that check tokens and sign the identities of nodes and tasks."""

from typing import Literal

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions


class NodeIntroduction(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ACL.CreateClientIntroductionToken. An empty `node_name` allows any name. `ttl` is in nanoseconds, and 0 uses the default."""

    node_name: str = ""
    node_pool: str = ""
    ttl: int = 0
    options: WriteOptions = WriteOptions()


class NodeIdentityRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Node.SignIdentity: a node asks for its own identity."""

    node_id: str
    secret_id: str


class NodeIdentityReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node's signed identity and its expiration time."""

    jwt: str
    expires_ns: int


class AccessRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ACL.Identify: resolves a token. "" resolves the anonymous caller.

    With `without_acls`, a workload identity is verified even if ACLs are disabled.
    """

    token: str = ""
    without_acls: bool = False

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return "AccessRequest()"


class AccessReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A resolved token. `found` is False if it is unknown or `expired`, and `open` means that ACLs are disabled.

    `rules` holds the text of its policies. An `expires_ns` of 0 means never.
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
    """Requests a task certificate. Only the CSR's key is used; its subject and extensions are ignored."""

    node_id: str
    secret_id: str
    alloc_id: str
    task: str
    csr_pem: bytes


class TaskCertificateReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A task certificate, leaf first, and the root CAs that tasks trust."""

    certificate_pem: bytes
    bundle_pem: bytes
    not_after_ns: int


class ServiceRef(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A service block, by its name and port label as the job spells them."""

    name: str
    port_label: str = ""
    interpolated_name: str = ""


class SignIdentitiesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Requests the workload identities of one task on the calling node: all of them, or only `name`.

    With `service`, it requests that service's identity instead, and `task` is "" for a group's service. Older servers ignore both
    fields, so check the names in the reply. Without a task or a service, it requests the group's identity.
    """

    node_id: str
    secret_id: str
    alloc_id: str
    task: str
    name: str = ""
    service: ServiceRef | None = None


class SignedIdentity(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A signed identity. `name` is "default" or the identity block's name. An `expires_ns` of 0 means never."""

    name: str
    jwt: str
    expires_ns: int = 0


class SignIdentitiesReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    identities: list[SignedIdentity] = []
