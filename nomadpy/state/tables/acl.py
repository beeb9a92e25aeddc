"""Writes for ACL policies, tokens, roles and one-time tokens."""

from __future__ import annotations

import msgspec

from nomadpy.models.access.acl import OneTimeToken, Policy, Role, Token
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction


def bootstrap(tx: Transaction, token: Token, *, reset: int = 0) -> None:
    """Store the first management token. Raises InvalidRequestError when that was done at an index other than `reset`."""
    cluster = tx.cluster_metadata()
    if cluster is None:
        raise InvalidRequestError("the cluster has no id yet; try again", status=500)
    if cluster.acl_bootstrap and cluster.acl_bootstrap != reset:
        raise InvalidRequestError(
            f"ACL bootstrap already done (reset index: {cluster.acl_bootstrap})"
        )
    upsert_tokens(tx, [token])
    tx.put(schema.CLUSTER, schema.ONLY, msgspec.structs.replace(cluster, acl_bootstrap=tx.index))


def upsert_policies(tx: Transaction, policies: list[Policy]) -> None:
    """Insert or replace policies."""
    for policy in policies:
        before = tx.acl_policy(policy.name)
        created = tx.index if before is None else before.create_index
        policy = msgspec.structs.replace(policy, create_index=created, modify_index=tx.index)
        tx.put(schema.ACL_POLICIES, policy.name, policy)


def delete_policies(tx: Transaction, names: list[str]) -> None:
    """Remove policies. Tokens and roles keep the name, and have the policy again if it is made again."""
    for name in names:
        tx.delete(schema.ACL_POLICIES, name)


def upsert_tokens(tx: Transaction, tokens: list[Token]) -> None:
    """Insert tokens, or change the name, type, policies and roles of one that has a create_index.

    Raises InvalidRequestError for one that is gone, an id that another token has, or an unknown role.
    """
    for token in tokens:
        before = tx.acl_token(token.accessor_id)
        for role_id in token.roles:
            if tx.acl_role(role_id) is None:
                raise InvalidRequestError(f"cannot find role {role_id}")
        if token.create_index:
            if before is None:
                raise InvalidRequestError(f"cannot find token {token.accessor_id}")
            token = msgspec.structs.replace(
                before,
                name=token.name,
                type=token.type,
                policies=token.policies,
                roles=token.roles,
                hash=token.hash,
                modify_index=tx.index,
            )
        else:
            if before is not None or tx.acl_token_by_secret(token.secret_id) is not None:
                raise InvalidRequestError("another token has this accessor or secret")
            token = msgspec.structs.replace(token, create_index=tx.index, modify_index=tx.index)
        tx.put(schema.ACL_TOKENS, token.accessor_id, token)


def delete_tokens(tx: Transaction, accessor_ids: list[str], *, only_expired: bool = False) -> None:
    """Remove tokens and the one-time tokens for them. Raises InvalidRequestError when one is not there.

    only_expired: what is gone already, or has not expired, is passed over.
    """
    missing = [accessor_id for accessor_id in accessor_ids if tx.acl_token(accessor_id) is None]
    if missing and not only_expired:
        raise InvalidRequestError(f"Cannot delete nonexistent tokens: {', '.join(missing)}")
    for accessor_id in accessor_ids:
        token = tx.acl_token(accessor_id)
        if token is None or (only_expired and not 0 < token.expires_ns <= tx.now_ns):
            continue
        tx.delete(schema.ACL_TOKENS, accessor_id)
        _end_one_time_tokens(tx, accessor_id)


def upsert_roles(tx: Transaction, roles: list[Role]) -> None:
    """Insert or replace roles. Raises NotFoundError for one with a create_index that is gone, InvalidRequestError for a
    policy that is not there or a name that another role has."""
    for role in roles:
        before = tx.acl_role(role.id)
        if before is None and role.create_index:
            raise NotFoundError("ACL role not found")
        for link in role.policies or []:
            if tx.acl_policy(link.name) is None:
                raise InvalidRequestError(f"cannot find policy {link.name}")
        named = tx.acl_role_by_name(role.name)
        if named is not None and named.id != role.id:
            raise InvalidRequestError(f"role with name {role.name} already exists")
        created = tx.index if before is None else before.create_index
        role = msgspec.structs.replace(role, create_index=created, modify_index=tx.index)
        tx.put(schema.ACL_ROLES, role.id, role)


def delete_roles(tx: Transaction, ids: list[str]) -> None:
    """Remove roles. Raises NotFoundError for one that is not there."""
    for role_id in ids:
        if tx.delete(schema.ACL_ROLES, role_id) is None:
            raise NotFoundError("ACL role not found")


def upsert_one_time_token(tx: Transaction, token: OneTimeToken) -> None:
    """Store a one-time token. Raises NotFoundError when the token that it stands for is gone."""
    if tx.acl_token(token.accessor_id) is None:
        raise NotFoundError("ACL token not found")
    _end_one_time_tokens(tx, token.accessor_id)
    token = msgspec.structs.replace(token, create_index=tx.index, modify_index=tx.index)
    tx.put(schema.ONE_TIME_TOKENS, token.one_time_secret_id, token)


def exchange_one_time_token(tx: Transaction, secret_id: str) -> str:
    """End a one-time token and return the accessor that it stood for; with "" remove the expired ones and return "".

    Raises NotFoundError when there is none, or it has expired.
    """
    if not secret_id:
        for token in list(tx.one_time_tokens()):
            if token.expires_ns <= tx.now_ns:
                tx.delete(schema.ONE_TIME_TOKENS, token.one_time_secret_id)
        return ""
    found = tx.rows(schema.ONE_TIME_TOKENS).get(secret_id)
    if found is None or found.expires_ns <= tx.now_ns:
        raise NotFoundError("ACL token not found")
    tx.delete(schema.ONE_TIME_TOKENS, secret_id)
    return found.accessor_id


def _end_one_time_tokens(tx: Transaction, accessor_id: str) -> None:
    for token in select(tx.rows(schema.ONE_TIME_TOKENS), "accessor", accessor_id):
        tx.delete(schema.ONE_TIME_TOKENS, token.one_time_secret_id)
