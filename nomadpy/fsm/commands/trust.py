"""Commands for join tokens, agent certificates and the CA."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.joining import JoinRecord, JoinRole, JoinToken
from nomadpy.models.cluster.trust import AgentCertificate, Phase, Revocation


class NodeAuthoritySet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=63):
    """Store the cluster CA, with its key wrapped (pki/keyring.py)."""

    authority: RootKey


class JoinTokenUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=64):
    """Store a new join token."""

    token: JoinToken


class JoinTokenDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=65):
    """Delete a join token, or all expired ones if the ID is ""."""

    id: str = ""


class JoinTokenUse(Command, frozen=True, kw_only=True, omit_defaults=True, tag=66):
    """Record a join. `machine` is the digest of the host's key. `record` is added to the history of joins."""

    id: str
    role: JoinRole
    machine: str
    record: JoinRecord | None = None


class AgentCertificatesUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=83):
    """Record the certificates that agents have connected with."""

    seen: list[AgentCertificate]


class AgentCertificatesDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=84):
    """Delete the records of expired certificates."""

    ids: list[str]


class CertificatesRevoke(Command, frozen=True, kw_only=True, omit_defaults=True, tag=85):
    """Revoke agents or user certificates."""

    revocations: list[Revocation]


class CARotationStart(Command, frozen=True, kw_only=True, omit_defaults=True, tag=86):
    """Start replacing the CA `replaces` with `ca`. link: the new CA's certificate, signed by the old CA."""

    ca: RootKey
    link: bytes
    replaces: bytes
    skip_offline: bool = False


class CARotationStep(Command, frozen=True, kw_only=True, omit_defaults=True, tag=87):
    """Finish a phase of the rotation that began at `start_time`."""

    phase: Phase
    start_time: int
