"""Machines that join a cluster: the tokens that let them in, and what they and the servers say to each other.

A token's secret is shown once, to whoever made it. The state holds only its digest.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from nomadpy.models.base import Duration, Time, Wire
from nomadpy.models.envelope import Shown, WriteOptions

JoinRole = Literal["server", "client"]
"""What a machine may become. Who may be a server may also be only an agent."""

INTRO_TOKEN_FILE = "intro_token.jwt"  # noqa: S105 - a file name
"""In a client's state directory, where Nomad also looks for it."""
REJECTED = "rejected: "
"""Begins the health message of a client that the servers refuse to register."""


class JoinToken(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Lets machines join until expires_ns.

    secret_hash: SHA-256 of the secret, in hexadecimal digits. uses: how many machines it lets in, 0 for any number.
    machines: those that it let in, by digests of their keys, while `uses` limits them: one that asks again is not another.
    joined: how many times it let a machine in.
    """

    id: str
    role: JoinRole
    secret_hash: str
    expires_ns: int
    uses: int = 0
    machines: tuple[str, ...] = ()
    joined: int = 0
    create_index: int = 0
    modify_index: int = 0

    def __repr__(self) -> str:
        """What may be logged."""
        return f"JoinToken(id={self.id!r}, role={self.role!r})"


# -- what the API takes and shows -----------------------------------------------------------------------


class JoinTokenRequest(Wire, frozen=True, kw_only=True):
    """Asks for a token. ttl: nanoseconds, 0 for an hour."""

    role: str = "client"
    ttl: Duration = 0
    uses: int = 0


class JoinTokenStub(Wire, frozen=True, kw_only=True):
    """A token without its secret."""

    id: str
    role: str
    expiration_time: Time
    uses: int
    joined: int
    create_index: int
    modify_index: int


class MadeJoinToken(JoinTokenStub, frozen=True, kw_only=True):
    """A new token. token: what `nomadpy cluster join` is given (pki/join_token.py)."""

    token: str

    def __repr__(self) -> str:
        """What may be logged: no secret."""
        return f"MadeJoinToken(id={self.id!r}, role={self.role!r})"


class Authority(Wire, frozen=True, kw_only=True):
    """The certificate (PEM) of the authority that signs for the cluster's nodes."""

    certificate: str = ""


class TrustedAuthorities(Authority, frozen=True, kw_only=True):
    """The signing CA and the effects of rotations, all PEM.

    trusted: the CAs that agents accept. retired: earlier CAs. chain: proves that the signing CA replaced them.
    """

    trusted: list[str]
    retired: list[str]
    chain: str


class AuthorityRequest(Authority, frozen=True, kw_only=True):
    """The same with its key (PEM), which never comes back."""

    key: str = ""

    def __repr__(self) -> str:
        """What may be logged: no key."""
        return "AuthorityRequest()"


class JoinRequest(Wire, frozen=True, kw_only=True):
    """A machine asks to be let in. signing_request: PEM, with the names and addresses that it answers to.

    node_name, node_pool: of a client, for its introduction token.
    """

    id: str = ""
    secret: str = ""
    role: str = ""
    signing_request: str = ""
    node_name: str = ""
    node_pool: str = ""

    def __repr__(self) -> str:
        """What may be logged: no secret."""
        return f"JoinRequest(id={self.id!r}, role={self.role!r})"


class Admission(Wire, frozen=True, kw_only=True):
    """The response to a successful join.

    certificate, authority: PEM. servers: RPC addresses. settings: agent settings to inherit, by dotted name.
    introduction: the token with which a client registers under `client_introduction`.
    """

    certificate: str
    authority: str
    region: str
    datacenter: str
    servers: list[str]
    settings: dict[str, Any] = msgspec.field(default_factory=dict)
    cluster_id: str = ""
    introduction: str = ""

    def __repr__(self) -> str:
        """Omit the introduction token from logs."""
        return f"Admission(servers={self.servers!r})"


# -- rpc requests ---------------------------------------------------------------------------------------


class AuthorityWrite(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.SetAuthority."""

    authority: AuthorityRequest
    options: WriteOptions = WriteOptions()


class JoinTokenWrite(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.CreateJoinToken."""

    request: JoinTokenRequest
    options: WriteOptions = WriteOptions()


class Join(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.Join."""

    request: JoinRequest
    options: WriteOptions = WriteOptions()


class Renewal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.RenewCertificate: a node asks for its next certificate. signing_request: PEM."""

    signing_request: bytes


class Renewed(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """certificate: PEM."""

    certificate: bytes
