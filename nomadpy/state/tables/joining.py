"""Writes of the cluster's CA, and of join tokens and their history."""

import msgspec

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.joining import JoinRecord, JoinRole, JoinToken
from nomadpy.runtime.errors import ConflictError, NotFoundError, PermissionDeniedError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction

MAX_TOKENS = 1000
MAX_HISTORY = 10_000


def set_node_authority(tx: Transaction, authority: RootKey) -> None:
    """Store the CA, or rewrap the existing one.

    Raises ConflictError for a different CA, which would invalidate existing certificates.
    """
    existing = tx.node_authority()
    if existing is not None and existing.ca_certificate_pem != authority.ca_certificate_pem:
        raise ConflictError(
            "the cluster already has a different CA. To replace it, run `nomadpy cluster rotate-ca`"
        )
    tx.upsert(schema.NODE_AUTHORITY, schema.ONLY, authority)


def upsert_join_token(tx: Transaction, token: JoinToken) -> None:
    """Store a new token. Raises ConflictError when its id is taken, or there are MAX_TOKENS."""
    if tx.join_token(token.id) is not None:
        raise ConflictError(f"join token {token.id} already exists")
    if len(tx.rows(schema.JOIN_TOKENS)) >= MAX_TOKENS:
        raise ConflictError(
            f"the limit of {MAX_TOKENS} join tokens has been reached. Delete some with `nomadpy cluster token delete`"
        )
    token = msgspec.structs.replace(token, create_index=tx.index, modify_index=tx.index)
    tx.put(schema.JOIN_TOKENS, token.id, token)


def delete_join_token(tx: Transaction, token_id: str) -> None:
    """Remove a token, or all expired tokens if the ID is "". Raises NotFoundError."""
    if not token_id:
        for token in list(tx.join_tokens()):
            if token.expires_ns <= tx.now_ns:
                tx.delete(schema.JOIN_TOKENS, token.id)
    elif tx.delete(schema.JOIN_TOKENS, token_id) is None:
        raise NotFoundError(f"join token {token_id} not found")


def use_join_token(tx: Transaction, token_id: str, role: JoinRole, machine: str) -> None:
    """Record a join. machine: the digest of the host's key. Raises PermissionDeniedError with the reason."""
    token = tx.join_token(token_id)
    if token is None:
        raise PermissionDeniedError("the join token was deleted or has expired")
    if token.expires_ns <= tx.now_ns:
        raise PermissionDeniedError("the join token has expired")
    if role == "server" and token.role != "server":
        raise PermissionDeniedError("the join token is for clients, not for servers")
    machines = token.machines
    if token.uses and machine not in machines:
        if len(machines) >= token.uses:
            raise PermissionDeniedError(
                f"the join token has reached its limit of {token.uses} host{'s' if token.uses > 1 else ''}"
            )
        machines = (*machines, machine)
    token = msgspec.structs.replace(
        token, machines=machines, joined=token.joined + 1, modify_index=tx.index
    )
    tx.put(schema.JOIN_TOKENS, token.id, token)


def add_to_history(tx: Transaction, record: JoinRecord) -> None:
    """Store a use of a join token, and delete the oldest beyond MAX_HISTORY."""
    history = tx.rows(schema.JOIN_HISTORY)
    if len(history) >= MAX_HISTORY:
        tx.delete(schema.JOIN_HISTORY, min(history.keys()))
    tx.put(schema.JOIN_HISTORY, tx.index, msgspec.structs.replace(record, create_index=tx.index))
