"""The state of single sign-on: auth methods and binding rules."""

import msgspec

from nomadpy.fsm.commands.base import Command
from nomadpy.models.access.auth_method import AuthMethod, BindingRule, sanitized
from nomadpy.models.gotime import from_ns
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.table import TableSpec, select, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

ACL_AUTH_METHODS: TableSpec[str, AuthMethod] = TableSpec(
    "acl_auth_methods", key_type=str, row_type=AuthMethod, first_index=1
)
ACL_BINDING_RULES: TableSpec[str, BindingRule] = TableSpec(
    "acl_binding_rules",
    key_type=str,
    row_type=BindingRule,
    indexes={"method": lambda rule: rule.auth_method},
    first_index=1,
)


class ACLAuthMethodUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=52):
    """Create or update auth methods. At most one can be the default."""

    methods: list[AuthMethod]


class ACLAuthMethodDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=53):
    """Atomically delete auth methods by name. Their binding rules are kept."""

    names: list[str]


class ACLBindingRuleUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=54):
    """Create or update binding rules. Their auth method must exist."""

    rules: list[BindingRule]


class ACLBindingRuleDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=55):
    """Atomically delete binding rules by ID."""

    ids: list[str]


def acl_auth_method(reads: Reads, name: str) -> AuthMethod | None:
    """Return one auth method."""
    return reads.rows(ACL_AUTH_METHODS).get(name)


def acl_auth_methods(reads: Reads) -> Span[AuthMethod]:
    """Return all auth methods."""
    return values(reads.rows(ACL_AUTH_METHODS))


def acl_binding_rule(reads: Reads, rule_id: str) -> BindingRule | None:
    """Return one binding rule."""
    return reads.rows(ACL_BINDING_RULES).get(rule_id)


def acl_binding_rules(reads: Reads) -> Span[BindingRule]:
    """Return all binding rules, by id."""
    return values(reads.rows(ACL_BINDING_RULES))


def acl_binding_rules_by_method(reads: Reads, name: str) -> list[BindingRule]:
    """Return an auth method's binding rules."""
    return select(reads.rows(ACL_BINDING_RULES), "method", name)


def upsert_methods(tx: Transaction, methods: list[AuthMethod]) -> None:
    """Insert or replace auth methods. Raises InvalidRequestError for a second default one."""
    now = from_ns(tx.now_ns)
    for method in methods:
        if method.default:
            for other in acl_auth_methods(tx):
                if other.default and other.name != method.name:
                    raise InvalidRequestError(f"default method already exists: {other.name}")
        before = acl_auth_method(tx, method.name)
        method = msgspec.structs.replace(
            method,
            create_time=now if before is None else before.create_time,
            modify_time=now,
        )
        tx.upsert(ACL_AUTH_METHODS, method.name, method)


def delete_methods(tx: Transaction, names: list[str]) -> None:
    """Remove auth methods. Their binding rules are kept, and apply to any later method with the same name.

    Raises NotFoundError if one does not exist.
    """
    for name in names:
        if tx.delete(ACL_AUTH_METHODS, name) is None:
            raise NotFoundError("ACL auth method not found")


def upsert_rules(tx: Transaction, rules: list[BindingRule]) -> None:
    """Insert or replace binding rules.

    Raises NotFoundError when updating a deleted rule, or InvalidRequestError for an unknown auth method.
    """
    now = from_ns(tx.now_ns)
    for rule in rules:
        before = acl_binding_rule(tx, rule.id)
        if before is None and rule.create_index:
            raise NotFoundError("ACL binding rule not found")
        if acl_auth_method(tx, rule.auth_method) is None:
            raise InvalidRequestError(f"ACL auth method {rule.auth_method} not found")
        rule = msgspec.structs.replace(
            rule,
            create_time=now if before is None else before.create_time,
            modify_time=now,
        )
        tx.upsert(ACL_BINDING_RULES, rule.id, rule)


def delete_rules(tx: Transaction, ids: list[str]) -> None:
    """Remove binding rules. Raises NotFoundError if one does not exist."""
    for rule_id in ids:
        if tx.delete(ACL_BINDING_RULES, rule_id) is None:
            raise NotFoundError("ACL binding rule not found")


def apply_acl_auth_method_upsert(tx: Transaction, c: ACLAuthMethodUpsert) -> None:
    upsert_methods(tx, c.methods)


def apply_acl_auth_method_delete(tx: Transaction, c: ACLAuthMethodDelete) -> None:
    delete_methods(tx, c.names)


def apply_acl_binding_rule_upsert(tx: Transaction, c: ACLBindingRuleUpsert) -> None:
    upsert_rules(tx, c.rules)


def apply_acl_binding_rule_delete(tx: Transaction, c: ACLBindingRuleDelete) -> None:
    delete_rules(tx, c.ids)


STATE = StateModule(
    tables=(
        ACL_AUTH_METHODS,
        ACL_BINDING_RULES,
    ),
    handlers=(
        apply_acl_auth_method_upsert,
        apply_acl_auth_method_delete,
        apply_acl_binding_rule_upsert,
        apply_acl_binding_rule_delete,
    ),
    hooks=Hooks(redactions=((ACL_AUTH_METHODS, sanitized),)),
)
