"""Apply commands for ACLs, namespaces, quotas and admission policies."""

from __future__ import annotations

from nomadpy.fsm import commands
from nomadpy.fsm.handlers import Handlers
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import acl, auth_methods, job_policies, namespaces, quotas


def _acl_bootstrap(tx: Transaction, c: commands.ACLBootstrap) -> None:
    acl.bootstrap(tx, c.token, reset=c.reset)


def _acl_policy_upsert(tx: Transaction, c: commands.ACLPolicyUpsert) -> None:
    acl.upsert_policies(tx, c.policies)


def _acl_policy_delete(tx: Transaction, c: commands.ACLPolicyDelete) -> None:
    acl.delete_policies(tx, c.names)


def _acl_token_upsert(tx: Transaction, c: commands.ACLTokenUpsert) -> None:
    acl.upsert_tokens(tx, c.tokens)


def _acl_token_delete(tx: Transaction, c: commands.ACLTokenDelete) -> None:
    acl.delete_tokens(tx, c.accessor_ids, only_expired=c.only_expired)


def _acl_role_upsert(tx: Transaction, c: commands.ACLRoleUpsert) -> None:
    acl.upsert_roles(tx, c.roles)


def _acl_role_delete(tx: Transaction, c: commands.ACLRoleDelete) -> None:
    acl.delete_roles(tx, c.ids)


def _one_time_token_upsert(tx: Transaction, c: commands.OneTimeTokenUpsert) -> None:
    acl.upsert_one_time_token(tx, c.token)


def _one_time_token_delete(tx: Transaction, c: commands.OneTimeTokenDelete) -> object:
    return acl.exchange_one_time_token(tx, c.secret_id)


def _acl_auth_method_upsert(tx: Transaction, c: commands.ACLAuthMethodUpsert) -> None:
    auth_methods.upsert_methods(tx, c.methods)


def _acl_auth_method_delete(tx: Transaction, c: commands.ACLAuthMethodDelete) -> None:
    auth_methods.delete_methods(tx, c.names)


def _acl_binding_rule_upsert(tx: Transaction, c: commands.ACLBindingRuleUpsert) -> None:
    auth_methods.upsert_rules(tx, c.rules)


def _acl_binding_rule_delete(tx: Transaction, c: commands.ACLBindingRuleDelete) -> None:
    auth_methods.delete_rules(tx, c.ids)


def _namespace_upsert(tx: Transaction, c: commands.NamespaceUpsert) -> None:
    namespaces.upsert(tx, c.namespaces)


def _namespace_delete(tx: Transaction, c: commands.NamespaceDelete) -> None:
    namespaces.delete(tx, c.names, region=c.region)


def _quota_upsert(tx: Transaction, c: commands.QuotaUpsert) -> None:
    quotas.upsert(tx, c.quotas)


def _quota_delete(tx: Transaction, c: commands.QuotaDelete) -> None:
    quotas.delete(tx, c.names)


def _job_policy_upsert(tx: Transaction, c: commands.JobPolicyUpsert) -> None:
    job_policies.upsert(tx, c.policy)


def _job_policy_delete(tx: Transaction, c: commands.JobPolicyDelete) -> None:
    job_policies.delete(tx, c.name)


HANDLERS: Handlers = {
    commands.ACLBootstrap: _acl_bootstrap,
    commands.ACLPolicyUpsert: _acl_policy_upsert,
    commands.ACLPolicyDelete: _acl_policy_delete,
    commands.ACLTokenUpsert: _acl_token_upsert,
    commands.ACLTokenDelete: _acl_token_delete,
    commands.ACLRoleUpsert: _acl_role_upsert,
    commands.ACLRoleDelete: _acl_role_delete,
    commands.OneTimeTokenUpsert: _one_time_token_upsert,
    commands.OneTimeTokenDelete: _one_time_token_delete,
    commands.ACLAuthMethodUpsert: _acl_auth_method_upsert,
    commands.ACLAuthMethodDelete: _acl_auth_method_delete,
    commands.ACLBindingRuleUpsert: _acl_binding_rule_upsert,
    commands.ACLBindingRuleDelete: _acl_binding_rule_delete,
    commands.NamespaceUpsert: _namespace_upsert,
    commands.NamespaceDelete: _namespace_delete,
    commands.QuotaUpsert: _quota_upsert,
    commands.QuotaDelete: _quota_delete,
    commands.JobPolicyUpsert: _job_policy_upsert,
    commands.JobPolicyDelete: _job_policy_delete,
}
