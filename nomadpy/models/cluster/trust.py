"""Which certificates the cluster trusts: the certificates that agents use, revocations, and CA rotation.

An agent is identified by its public key, which stays the same when its certificate is renewed. Keys are named by their
digests (pki/certificate_ids.py), serial numbers are lowercase hexadecimal, and certificates are PEM.
"""

from typing import Literal

import msgspec

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.base import Time, Wire
from nomadpy.models.envelope import Shown, WriteOptions

Phase = Literal["", "trust", "reissue", "retire"]
"""trust: agents add the new CA. reissue: the new CA signs, and agents replace their certificates. retire: agents drop
the old CA. Empty when no rotation is in progress."""

# -- stored rows ----------------------------------------------------------------------------------------


class TlsReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an agent reports about its TLS files.

    issuer, trusted: CA fingerprints. problem: why it cannot take part in a rotation, or why its last step failed.
    """

    serial: str = ""
    issuer: str = ""
    trusted: tuple[str, ...] = ()
    auto_renew: bool = False
    verifies_users: bool = False
    problem: str = ""


class AgentCertificate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The keys that a client or a server has authenticated with. An agent that is both has two rows.

    id: the node ID or server ID. While `joining`, the agent has not connected yet, and the ID is its key. key: the one
    that it uses now. keys: all that may still be valid, with their expiry in Unix nanoseconds. report: None for an
    agent of a release that sends none.
    """

    id: str
    role: Literal["client", "server"]
    name: str = ""
    key: str
    keys: dict[str, int]
    report: TlsReport | None = None
    joining: bool = False


class Revocation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A revoked agent or certificate. It is never deleted.

    id: the node ID, the server ID, or the serial number of a certificate.
    """

    id: str
    kind: Literal["client", "server", "certificate"]
    name: str = ""
    keys: tuple[str, ...] = ()
    serial: str = ""
    create_time: int = 0
    create_index: int = 0


class TrustState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of CA rotation, and the version of what agents enforce.

    version: follows the leader's clock, so it also increases after an older snapshot is restored into a new cluster.
    next_ca: the new CA with its wrapped key, until it signs. next_link: its certificate, signed by the current CA.
    previous_ca: the old CA, from then until it is retired.
    chain: each CA's certificate signed by its predecessor, newest first. Agents send it with their certificates, so
    users and offline agents that only know an older CA can still verify them.
    skip_offline: do not wait for clients that are down. exposed_cas: CAs whose keys a revoked server holds.
    server_revoked_index: the index of the latest server revocation.
    """

    version: int = 0
    phase: Phase = ""
    next_ca: RootKey | None = None
    next_link: bytes = b""
    previous_ca: bytes = b""
    chain: tuple[bytes, ...] = ()
    retired_cas: tuple[bytes, ...] = ()
    skip_offline: bool = False
    start_time: int = 0
    finish_time: int = 0
    exposed_cas: tuple[bytes, ...] = ()
    server_revoked_index: int = 0


# -- between agents and servers -------------------------------------------------------------------------


class TrustBundle(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What every agent enforces.

    cas: the cluster's CAs, the signing one first; empty until the first rotation.
    outgoing_ca: the old CA, once the new one signs.
    server_keys, client_keys: if not None, the only keys accepted for that role on RPC connections.
    """

    version: int = 0
    cas: tuple[bytes, ...] = ()
    outgoing_ca: bytes = b""
    retired_cas: tuple[bytes, ...] = ()
    revoked_keys: frozenset[str] = frozenset()
    revoked_serials: frozenset[str] = frozenset()
    server_keys: frozenset[str] | None = None
    client_keys: frozenset[str] | None = None


class TrustSyncRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.SyncTrust. Blocks for up to `wait_s` until there is a bundle newer than `version`.

    key, not_after_ns: only used in a server's call to itself; otherwise they come from the TLS connection.
    """

    version: int = 0
    wait_s: float = 0.0
    report: TlsReport | None = None
    node_id: str = ""
    secret_id: str = ""
    key: str = ""
    not_after_ns: int = 0

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"TrustSyncRequest(version={self.version}, node_id={self.node_id!r})"


class TrustSyncReply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """bundle: None if there is no newer one. unknown_node: the node is not registered yet, so it must report again."""

    bundle: TrustBundle | None = None
    unknown_node: bool = False


class AgentCertificates(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.RecordCertificates: what one server has seen."""

    seen: list[AgentCertificate]
    options: WriteOptions = WriteOptions()


# -- the HTTP API ---------------------------------------------------------------------------------------


class RevocationRequest(Wire, frozen=True, kw_only=True):
    """Exactly one of: a client or server by name or ID prefix, a PEM certificate, or a serial number.

    force: revoke a node's certificate even if other nodes use it, which revokes them too.
    """

    node: str = ""
    certificate: str = ""
    serial: str = ""
    force: bool = False


class RevocationWrite(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Cluster.Revoke."""

    request: RevocationRequest
    options: WriteOptions = WriteOptions()


class RevocationStub(Wire, frozen=True, kw_only=True):
    """A revocation. kind: client, server or certificate."""

    id: str
    kind: str
    name: str
    serial: str
    keys: list[str]
    revoke_time: Time
    create_index: int


class RevocationResponse(Wire, frozen=True, kw_only=True):
    """What was revoked, and what the operator still has to do."""

    revoked: list[RevocationStub]
    warnings: list[str]


class RotationAgent(Wire, frozen=True, kw_only=True):
    """An agent that has not completed a step of the rotation, and why."""

    id: str
    name: str
    role: str
    reason: str


class RotationStatus(Wire, frozen=True, kw_only=True):
    """The state of CA rotation.

    phase: trust, reissue, retire, or empty. fingerprint: SHA-256 of the signing CA. trusted, retired: PEM.
    waiting: the agents that block this phase. left_behind: agents whose certificate is from a retired CA.
    exposed: a revoked server holds the key of the signing CA.
    """

    phase: str
    fingerprint: str
    trusted: list[str]
    retired: list[str]
    start_time: Time
    finish_time: Time
    agents: int
    waiting: list[RotationAgent]
    left_behind: list[RotationAgent]
    exposed: bool
