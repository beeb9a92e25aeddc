"""Apply commands for ACLs, namespaces and quotas."""

from nomadpy.fsm import commands
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import acl, namespaces, quotas


def apply_acl_bootstrap(tx: Transaction, c: commands.ACLBootstrap) -> None:
    acl.bootstrap(tx, c.token, reset=c.reset)


def apply_acl_policy_upsert(tx: Transaction, c: commands.ACLPolicyUpsert) -> None:
    acl.upsert_policies(tx, c.policies)


def apply_acl_policy_delete(tx: Transaction, c: commands.ACLPolicyDelete) -> None:
    acl.delete_policies(tx, c.names)


def apply_acl_token_upsert(tx: Transaction, c: commands.ACLTokenUpsert) -> None:
    acl.upsert_tokens(tx, c.tokens)


def apply_acl_token_delete(tx: Transaction, c: commands.ACLTokenDelete) -> None:
    acl.delete_tokens(tx, c.accessor_ids, only_expired=c.only_expired)


def apply_acl_role_upsert(tx: Transaction, c: commands.ACLRoleUpsert) -> None:
    acl.upsert_roles(tx, c.roles)


def apply_acl_role_delete(tx: Transaction, c: commands.ACLRoleDelete) -> None:
    acl.delete_roles(tx, c.ids)


def apply_one_time_token_upsert(tx: Transaction, c: commands.OneTimeTokenUpsert) -> None:
    acl.upsert_one_time_token(tx, c.token)


def apply_one_time_token_delete(tx: Transaction, c: commands.OneTimeTokenDelete) -> object:
    return acl.exchange_one_time_token(tx, c.secret_id)


def apply_namespace_upsert(tx: Transaction, c: commands.NamespaceUpsert) -> None:
    namespaces.upsert(tx, c.namespaces)


def apply_namespace_delete(tx: Transaction, c: commands.NamespaceDelete) -> None:
    namespaces.delete(tx, c.names, region=c.region)


def apply_quota_upsert(tx: Transaction, c: commands.QuotaUpsert) -> None:
    quotas.upsert(tx, c.quotas)


def apply_quota_delete(tx: Transaction, c: commands.QuotaDelete) -> None:
    quotas.delete(tx, c.names)
