"""Writes for ACL policies, tokens, roles and one-time tokens."""

import msgspec

from nomadpy.models.access.acl import OneTimeToken, Policy, Role, Token
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction


def bootstrap(tx: Transaction, token: Token, *, reset: int = 0) -> None:
    """Store the first management token. Raises InvalidRequestError if already bootstrapped at an index other than `reset`."""
    cluster = tx.cluster_metadata()
    if cluster is None:
        raise InvalidRequestError("the cluster has no id yet; try again", status=500)
    if cluster.acl_bootstrap and cluster.acl_bootstrap != reset:
        raise InvalidRequestError(
            f"ACL bootstrap already done (reset index: {cluster.acl_bootstrap})",
            subcode="acl-bootstrapped",
        )
    upsert_tokens(tx, [token])
    tx.put(schema.CLUSTER, schema.ONLY, msgspec.structs.replace(cluster, acl_bootstrap=tx.index))


def upsert_policies(tx: Transaction, policies: list[Policy]) -> None:
    """Insert or replace policies."""
    for policy in policies:
        tx.upsert(schema.ACL_POLICIES, policy.name, policy)


def delete_policies(tx: Transaction, names: list[str]) -> None:
    """Remove policies. Tokens and roles keep the name, and regain the policy if it is recreated."""
    for name in names:
        tx.delete(schema.ACL_POLICIES, name)


def upsert_tokens(tx: Transaction, tokens: list[Token]) -> None:
    """Insert tokens, or update the name, type, policies and roles of those with a create_index.

    Raises InvalidRequestError for a deleted token, a duplicate ID, or an unknown role.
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
    """Remove tokens and their one-time tokens. Raises InvalidRequestError if one does not exist.

    only_expired: skip missing and unexpired tokens.
    """
    missing = [accessor_id for accessor_id in accessor_ids if tx.acl_token(accessor_id) is None]
    if missing and not only_expired:
        raise InvalidRequestError(f"Cannot delete nonexistent tokens: {', '.join(missing)}")
    for accessor_id in accessor_ids:
        token = tx.acl_token(accessor_id)
        if token is None or (only_expired and not 0 < token.expires_ns <= tx.now_ns):
            continue
        tx.delete(schema.ACL_TOKENS, accessor_id)
        _delete_one_time_tokens(tx, accessor_id)


def upsert_roles(tx: Transaction, roles: list[Role]) -> None:
    """Insert or replace roles.

    Raises NotFoundError when updating a deleted role, or InvalidRequestError for an unknown policy or a duplicate name.
    """
    for role in roles:
        before = tx.acl_role(role.id)
        if before is None and role.create_index:
            raise NotFoundError("ACL role not found")
        for link in role.policies or []:
            if tx.acl_policy(link.name) is None:
                raise InvalidRequestError(f"cannot find policy {link.name}")
        same_name = tx.acl_role_by_name(role.name)
        if same_name is not None and same_name.id != role.id:
            raise InvalidRequestError(f"role with name {role.name} already exists")
        tx.upsert(schema.ACL_ROLES, role.id, role)


def delete_roles(tx: Transaction, ids: list[str]) -> None:
    """Remove roles. Raises NotFoundError if one does not exist."""
    for role_id in ids:
        if tx.delete(schema.ACL_ROLES, role_id) is None:
            raise NotFoundError("ACL role not found")


def upsert_one_time_token(tx: Transaction, token: OneTimeToken) -> None:
    """Store a one-time token. Raises NotFoundError if its ACL token has been deleted."""
    if tx.acl_token(token.accessor_id) is None:
        raise NotFoundError("ACL token not found")
    _delete_one_time_tokens(tx, token.accessor_id)
    token = msgspec.structs.replace(token, create_index=tx.index, modify_index=tx.index)
    tx.put(schema.ONE_TIME_TOKENS, token.one_time_secret_id, token)


def exchange_one_time_token(tx: Transaction, secret_id: str) -> str:
    """Redeem a one-time token and return its accessor ID. Given "", remove all expired ones and return "".

    Raises NotFoundError if it does not exist or has expired.
    """
    if not secret_id:
        for token in list(tx.one_time_tokens()):
            if token.expires_ns <= tx.now_ns:
                tx.delete(schema.ONE_TIME_TOKENS, token.one_time_secret_id)
        return ""
    redeemed = tx.rows(schema.ONE_TIME_TOKENS).get(secret_id)
    if redeemed is None or redeemed.expires_ns <= tx.now_ns:
        raise NotFoundError("ACL token not found")
    tx.delete(schema.ONE_TIME_TOKENS, secret_id)
    return redeemed.accessor_id


def _delete_one_time_tokens(tx: Transaction, accessor_id: str) -> None:
    for token in select(tx.rows(schema.ONE_TIME_TOKENS), "accessor", accessor_id):
        tx.delete(schema.ONE_TIME_TOKENS, token.one_time_secret_id)
