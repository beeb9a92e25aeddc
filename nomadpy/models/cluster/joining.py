"""Join tokens, and the messages that a joining host exchanges with the servers.

A token's secret is shown only once. The state stores its digest.
"""

from typing import Any, Literal

import msgspec

from nomadpy.models.base import ZERO_TIME, Duration, Time, Wire
from nomadpy.models.envelope import Shown, WriteOptions

JoinRole = Literal["server", "client"]
"""The roles that a host can join as. Permission to join as a server also covers joining as a client."""

POOL_TOKEN_TTL_NS = 3650 * 24 * 3600 * 10**9
"""The default and longest lifetime of a pool token. It is meant to end by being deleted."""

INTRO_TOKEN_FILE = "intro_token.jwt"  # noqa: S105 - a file name
"""In a client's state directory, where Nomad also looks for it."""
REJECTED = "rejected: "
"""The prefix of the health message of a client whose registration the servers reject."""


class JoinToken(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A token that lets hosts join until `expires_ns`.

    `secret_hash` is the secret's SHA-256 in hexadecimal. `uses` limits the number of hosts, with 0 for unlimited. If it is
    limited, `machines` holds their key digests, so that a retry does not count twice. `joined` counts successful joins.
    A token with a `node_pool` admits only clients of that pool.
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
    node_pool: str = ""

    def __repr__(self) -> str:
        """Return a representation that is safe to log."""
        return f"JoinToken(id={self.id!r}, role={self.role!r})"


class JoinRecord(Wire, frozen=True, kw_only=True):
    """One use of a join token, which outlives the token.

    The host chose `node_name`. `address` is where its request came from, and `key` is the digest of its public key.
    """

    time: Time = ZERO_TIME
    token_id: str = ""
    role: str = ""
    node_name: str = ""
    node_pool: str = ""
    address: str = ""
    key: str = ""
    create_index: int = 0


# -- what the API takes and shows -----------------------------------------------------------------------


class JoinTokenRequest(Wire, frozen=True, kw_only=True):
    """Requests a join token. `ttl` is in nanoseconds, and 0 means an hour, or ten years with a `node_pool`."""

    role: str = "client"
    ttl: Duration = 0
    uses: int = 0
    node_pool: str = ""


class JoinTokenStub(Wire, frozen=True, kw_only=True):
    """A token without its secret."""

    id: str
    role: str
    expiration_time: Time
    uses: int
    joined: int
    create_index: int
    modify_index: int
    node_pool: str = ""


class MadeJoinToken(JoinTokenStub, frozen=True, kw_only=True):
    """A new join token. `token` is the argument for `nomadpy cluster join` (pki/join_token.py)."""

    token: str
    warnings: str = ""

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"MadeJoinToken(id={self.id!r}, role={self.role!r})"


class Authority(Wire, frozen=True, kw_only=True):
    """The cluster CA's certificate, as PEM."""

    certificate: str = ""


class TrustedAuthorities(Authority, frozen=True, kw_only=True):
    """The signing CA and the effects of rotations, all PEM.

    trusted: the CAs that agents accept. retired: earlier CAs. chain: proves that the signing CA replaced them.
    """

    trusted: list[str]
    retired: list[str]
    chain: str


class AuthorityRequest(Authority, frozen=True, kw_only=True):
    """A CA certificate and its key, as PEM. The key is never returned."""

    key: str = ""

    def __repr__(self) -> str:
        """Omit the key from logs."""
        return "AuthorityRequest()"


class JoinRequest(Wire, frozen=True, kw_only=True):
    """A request to join. `signing_request` is a PEM CSR with the host's names and addresses.

    A client also sends `node_name` and `node_pool` for its introduction token.
    """

    id: str = ""
    secret: str = ""
    role: str = ""
    signing_request: str = ""
    node_name: str = ""
    node_pool: str = ""

    def __repr__(self) -> str:
        """Omit the secret from logs."""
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
    """Cluster.Join. `address` is the source of the HTTP request."""

    request: JoinRequest
    options: WriteOptions = WriteOptions()
    address: str = ""


class Renewal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.RenewCertificate. `signing_request` is a PEM CSR."""

    signing_request: bytes


class Renewed(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A renewed certificate, as PEM."""

    certificate: bytes
