"""Reads and writes of agent certificates, revocations and the CA rotation. All of it requires log format 10."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.joining import JoinRole
from nomadpy.models.cluster.trust import (
    AgentCertificate,
    Phase,
    Revocation,
    TrustBundle,
    TrustState,
)
from nomadpy.runtime.errors import ConflictError, NotFoundError, PermissionDeniedError
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

SINCE_FORMAT = 10
MAX_KEYS = 64
"""Unexpired keys per agent. Only manually issued certificates change their key when they are renewed."""
MAX_CHAIN = 4
"""A CA file keeps verifying agents for this many rotations."""
JOIN_GRACE_NS = 3600 * 1_000_000_000
"""How long after `cluster join` an agent may first connect while only known keys are accepted."""

# -- reads ----------------------------------------------------------------------------------------------


def trust_state(state: Reads) -> TrustState:
    """The stored row, or that of a cluster that has never rotated or revoked anything."""
    return state.rows(schema.TRUST).get(schema.ONLY) or TrustState()


def agent_certificates(state: Reads) -> Iterable[AgentCertificate]:
    """All rows, by ID."""
    return values(state.rows(schema.AGENT_CERTIFICATES))


def revocations(state: Reads) -> list[Revocation]:
    """All revocations, oldest first."""
    return sorted(
        values(state.rows(schema.REVOCATIONS)), key=lambda revocation: revocation.create_index
    )


def is_revoked(state: Reads, agent_id: str) -> bool:
    """Whether a node ID or server ID is revoked."""
    return state.rows(schema.REVOCATIONS).get(agent_id) is not None


def is_key_revoked(state: Reads, key: str) -> bool:
    """Whether a key digest is revoked."""
    return any(key in revocation.keys for revocation in values(state.rows(schema.REVOCATIONS)))


def is_exposed(state: Reads) -> bool:
    """Whether a revoked server holds the key of the CA that signs."""
    signer = state.node_authority()
    return signer is not None and signer.ca_certificate_pem in trust_state(state).exposed_cas


def trusted_cas(state: Reads) -> tuple[bytes, ...]:
    """The cluster's CAs, the signing one first. Empty if certificates are issued manually."""
    signer, trust = state.node_authority(), trust_state(state)
    if signer is None:
        return ()
    if trust.next_ca is not None:
        return signer.ca_certificate_pem, trust.next_ca.ca_certificate_pem
    if trust.phase == "reissue":
        return signer.ca_certificate_pem, trust.previous_ca
    return (signer.ca_certificate_pem,)


def bundle_of(state: Reads) -> TrustBundle:
    """Return the trust bundle that agents must enforce."""
    trust, revoked = trust_state(state), revocations(state)
    bundle = TrustBundle(
        version=trust.version,
        cas=trusted_cas(state) if trust.start_time else (),
        outgoing_ca=trust.previous_ca,
        retired_cas=trust.retired_cas,
        revoked_keys=frozenset(key for revocation in revoked for key in revocation.keys),
        revoked_serials=frozenset(revocation.serial for revocation in revoked if revocation.serial),
    )
    if not _known_keys_only(state):
        return bundle
    agents = list(agent_certificates(state))
    return replace(
        bundle,
        server_keys=frozenset(agent.key for agent in agents if agent.role == "server"),
        client_keys=frozenset(agent.key for agent in agents if agent.role == "client"),
    )


def _known_keys_only(state: Reads) -> bool:
    # Any rotation may be a response to a leaked CA key, whose holder must not obtain a certificate from the new CA.
    return bool(trust_state(state).phase) or is_exposed(state)


# -- agent certificates ---------------------------------------------------------------------------------


def merged(known: AgentCertificate | None, seen: AgentCertificate) -> AgentCertificate:
    """Return a row after a server has seen its agent. A sighting without a report keeps the last report."""
    if known is None:
        return seen
    keys = dict(known.keys)
    for key, not_after_ns in seen.keys.items():
        # Old keys are never dropped for new ones, or a thief could push the stolen key off the list.
        if key in keys or len(keys) < MAX_KEYS:
            keys[key] = max(not_after_ns, keys.get(key, 0))
    return replace(seen, keys=keys, report=seen.report or known.report)


def record_certificates(tx: Transaction, seen: list[AgentCertificate]) -> None:
    """Store what servers have seen, except for revoked agents."""
    rows = tx.rows(schema.AGENT_CERTIFICATES)
    revoked_keys = {key for revocation in revocations(tx) for key in revocation.keys}
    new_version = False
    for sighting in seen:
        if is_revoked(tx, sighting.id) or sighting.key in revoked_keys:
            continue
        known = tx.rows(schema.AGENT_CERTIFICATES).get(sighting.id)
        row = merged(known, sighting)
        keys = {k: end for k, end in row.keys.items() if k == row.key or end > tx.now_ns}
        tx.put(schema.AGENT_CERTIFICATES, row.id, replace(row, keys=keys))
        joined = rows.get(row.key)
        if not row.joining and joined is not None and joined.role == row.role:
            tx.delete(schema.AGENT_CERTIFICATES, row.key)
        if known is None or known.key != row.key:
            new_version = new_version or row.role == "server" or _known_keys_only(tx)
    if new_version:
        _put(tx, trust_state(tx))


def record_join(tx: Transaction, key: str, role: JoinRole) -> None:
    """Remember the key of a host that used a join token. Raises PermissionDeniedError if it is revoked."""
    if is_key_revoked(tx, key):
        raise PermissionDeniedError(
            "this host's private key has been revoked. Reinstall the host, or join with a new -data-dir and "
            "-config-dir, so that it gets a new key and a new identity"
        )
    keys = {key: tx.now_ns + JOIN_GRACE_NS}
    record_certificates(tx, [AgentCertificate(id=key, role=role, key=key, keys=keys, joining=True)])


def forget_certificates(tx: Transaction, ids: list[str]) -> None:
    """Delete rows whose keys have all expired."""
    for agent_id in ids:
        row = tx.rows(schema.AGENT_CERTIFICATES).get(agent_id)
        if row is not None and max(row.keys.values(), default=0) <= tx.now_ns:
            tx.delete(schema.AGENT_CERTIFICATES, agent_id)
    if _known_keys_only(tx):
        _put(tx, trust_state(tx))


# -- revocation -----------------------------------------------------------------------------------------


def revoke(tx: Transaction, revoked: list[Revocation]) -> None:
    """Store revocations. Repeating one keeps its time and adds any new keys."""
    trust = trust_state(tx)
    for revocation in revoked:
        known = tx.rows(schema.REVOCATIONS).get(revocation.id)
        agent = tx.delete(schema.AGENT_CERTIFICATES, revocation.id)
        row = known or replace(revocation, create_time=tx.now_ns, create_index=tx.index)
        keys = tuple(sorted({*row.keys, *revocation.keys, *(agent.keys if agent else ())}))
        tx.put(
            schema.REVOCATIONS,
            revocation.id,
            replace(row, keys=keys, name=row.name or revocation.name),
        )
        for key in keys:
            tx.delete(schema.AGENT_CERTIFICATES, key)
        if known is None and revocation.kind == "server":
            trust = replace(trust, exposed_cas=trusted_cas(tx), server_revoked_index=tx.index)
    _put(tx, trust)


# -- rotation -------------------------------------------------------------------------------------------


def start_rotation(
    tx: Transaction, ca: RootKey, link: bytes, replaces: bytes, *, skip_offline: bool
) -> None:
    """Start a rotation. If one is in progress, only `skip_offline` has an effect.

    Raises ConflictError if `replaces` is no longer the signing CA, NotFoundError if the cluster has no CA.
    """
    trust, signer = trust_state(tx), tx.node_authority()
    if trust.phase:
        _put(tx, replace(trust, skip_offline=trust.skip_offline or skip_offline))
        return
    if signer is None:
        raise NotFoundError(
            "this cluster does not manage a CA, because its certificates are issued manually"
        )
    if signer.ca_certificate_pem != replaces:
        raise ConflictError("the CA changed while the rotation was being prepared; try again")
    _delete_join_tokens(tx)
    _put(
        tx,
        replace(
            trust,
            phase="trust",
            next_ca=ca,
            next_link=link,
            skip_offline=skip_offline,
            start_time=tx.now_ns,
            finish_time=0,
        ),
    )


def finish_phase(tx: Transaction, phase: Phase, start_time: int) -> None:
    """Advance from `phase`. Does nothing if the rotation has already left it, so that a deposed leader cannot skip a step."""
    trust, signer = trust_state(tx), tx.node_authority()
    if not phase or signer is None or (trust.phase, trust.start_time) != (phase, start_time):
        return
    if trust.next_ca is not None:
        ca = replace(trust.next_ca, create_index=tx.index, modify_index=tx.index)
        tx.put(schema.NODE_AUTHORITY, schema.ONLY, ca)
        _delete_join_tokens(tx)
        trust = replace(
            trust,
            phase="reissue",
            next_ca=None,
            next_link=b"",
            previous_ca=signer.ca_certificate_pem,
            chain=(trust.next_link, *trust.chain)[:MAX_CHAIN],
        )
    elif phase == "reissue":
        trust = replace(trust, phase="retire", retired_cas=(*trust.retired_cas, trust.previous_ca))
    else:
        trust = replace(trust, phase="", previous_ca=b"", skip_offline=False, finish_time=tx.now_ns)
    _put(tx, trust)


def _delete_join_tokens(tx: Transaction) -> None:
    """Each pins the CA that signed when it was created."""
    for token in list(tx.join_tokens()):
        tx.delete(schema.JOIN_TOKENS, token.id)


def _put(tx: Transaction, trust: TrustState) -> None:
    version = max(trust_state(tx).version + 1, tx.now_ns)
    tx.put(schema.TRUST, schema.ONLY, replace(trust, version=version))


# -- restoring a snapshot -------------------------------------------------------------------------------


def restored_tables(running: Snapshot, restored: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return this module's tables after a restore, which keeps the running cluster's CA.

    Revocations of both states apply. The snapshot's agents and rotation only count if both states have
    the same CA, as after `cluster init -restore`.
    """
    running_trust, restored_trust = trust_state(running), trust_state(restored)
    revoked = running.tables[schema.REVOCATIONS.name].writer()
    for name, row in restored.tables[schema.REVOCATIONS.name].items():
        if revoked.get(name) is None:
            revoked.put(name, row)
    agents = running.tables[schema.AGENT_CERTIFICATES.name].writer()
    if _is_recovery(running, restored):
        for name, row in restored.tables[schema.AGENT_CERTIFICATES.name].items():
            if agents.get(name) is None and revoked.get(name) is None:
                agents.put(name, row)
        if not running_trust.start_time and not running_trust.server_revoked_index:
            running_trust = replace(restored_trust, version=running_trust.version)
    trust = running.tables[schema.TRUST.name].writer()
    if version := max(running_trust.version, restored_trust.version):
        index = max(running_trust.server_revoked_index, restored_trust.server_revoked_index)
        trust.put(
            schema.ONLY, replace(running_trust, version=version + 1, server_revoked_index=index)
        )
    return {
        schema.REVOCATIONS.name: revoked.commit(),
        schema.AGENT_CERTIFICATES.name: agents.commit(),
        schema.TRUST.name: trust.commit(),
    }


def _is_recovery(running: Snapshot, restored: Snapshot) -> bool:
    running_ca, restored_ca = running.node_authority(), restored.node_authority()
    return (running_ca and running_ca.ca_certificate_pem) == (
        restored_ca and restored_ca.ca_certificate_pem
    )
