"""Remove from a snapshot the access that ended after it was saved. Pure.

A record can only take access away, so a forged one gains nothing.
"""

from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.backups.access_record import AccessRecord, TokenRights
from nomadpy.models.access.acl import Token
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.tables import acl, trust


class Ended(NamedTuple):
    """The state without the ended access, and one sentence for each kind of change."""

    state: Snapshot
    notes: list[str]


def apply_record(state: Snapshot, record: AccessRecord, now_ns: int) -> Ended:
    """Return the state with only the tokens, certificates and CA that the record still accepts."""
    access, store, notes = record.access, StateStore(state.schema), []
    # The index is exact within one cluster's log. The time also works after a restore has continued an earlier state.
    known = [
        token
        for token in state.acl_tokens()
        if token.create_index <= record.index or token.create_time < record.time_ns
    ]
    deleted = [token.accessor_id for token in known if token.accessor_id not in access.tokens]
    revoked = [row for row in access.revocations if not trust.is_revoked(state, row.id)]
    store.replace(state)
    with store.transaction(state.index + 1, now_ns) as tx:
        acl.delete_tokens(tx, deleted)
        for token in known:
            if (rights := access.tokens.get(token.accessor_id)) is not None:
                tx.put(schema.ACL_TOKENS, token.accessor_id, _limited(token, rights))
        if access.revocations:
            trust.revoke(tx, access.revocations)
        if retired := _retired_ca(state, record):
            before = trust.trust_state(tx)
            exposed = tuple(dict.fromkeys([*before.exposed_cas, retired]))
            tx.put(
                schema.TRUST,
                schema.ONLY,
                replace(before, exposed_cas=exposed, version=before.version + 1),
            )
    if deleted:
        notes.append(f"Tokens that were deleted after the snapshot stay deleted: {len(deleted)}.")
    if revoked:
        names = ", ".join(row.name or row.id for row in revoked)
        notes.append(f"Revocations from after the snapshot still apply: {names}.")
    if retired or any(row.kind == "server" for row in revoked):
        notes.append(
            "The snapshot's CA was replaced or exposed later, so only known agents can connect. "
            "After the restore, run: nomadpy cluster rotate-credentials"
        )
    return Ended(store.snapshot(), notes)


def _limited(token: Token, rights: TokenRights) -> Token:
    """Return the token with only the permissions that it had both then and later."""
    if rights.is_management:
        return token
    if token.type == "management":
        return replace(token, type="client", policies=rights.policies, roles=rights.roles)
    return replace(
        token,
        policies=[name for name in token.policies if name in rights.policies],
        roles=[role for role in token.roles if role in rights.roles],
    )


def _retired_ca(state: Snapshot, record: AccessRecord) -> bytes:
    """Return the snapshot's CA if the cluster stopped trusting it later, or b""."""
    signer, trusted = state.node_authority(), record.access.trusted_cas
    if signer is None or not trusted or signer.ca_certificate_pem in trusted:
        return b""
    return signer.ca_certificate_pem
