"""Writes for auth methods and binding rules."""

import msgspec

from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.models.gotime import from_ns
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction


def upsert_methods(tx: Transaction, methods: list[AuthMethod]) -> None:
    """Insert or replace auth methods. Raises InvalidRequestError for a second default one."""
    now = from_ns(tx.now_ns)
    for method in methods:
        if method.default:
            for other in tx.acl_auth_methods():
                if other.default and other.name != method.name:
                    raise InvalidRequestError(f"default method already exists: {other.name}")
        before = tx.acl_auth_method(method.name)
        method = msgspec.structs.replace(
            method,
            create_time=now if before is None else before.create_time,
            modify_time=now,
        )
        tx.upsert(schema.ACL_AUTH_METHODS, method.name, method)


def delete_methods(tx: Transaction, names: list[str]) -> None:
    """Remove auth methods. Their binding rules are kept, and apply to any later method with the same name.

    Raises NotFoundError if one does not exist.
    """
    for name in names:
        if tx.delete(schema.ACL_AUTH_METHODS, name) is None:
            raise NotFoundError("ACL auth method not found")


def upsert_rules(tx: Transaction, rules: list[BindingRule]) -> None:
    """Insert or replace binding rules.

    Raises NotFoundError when updating a deleted rule, or InvalidRequestError for an unknown auth method.
    """
    now = from_ns(tx.now_ns)
    for rule in rules:
        before = tx.acl_binding_rule(rule.id)
        if before is None and rule.create_index:
            raise NotFoundError("ACL binding rule not found")
        if tx.acl_auth_method(rule.auth_method) is None:
            raise InvalidRequestError(f"ACL auth method {rule.auth_method} not found")
        rule = msgspec.structs.replace(
            rule,
            create_time=now if before is None else before.create_time,
            modify_time=now,
        )
        tx.upsert(schema.ACL_BINDING_RULES, rule.id, rule)


def delete_rules(tx: Transaction, ids: list[str]) -> None:
    """Remove binding rules. Raises NotFoundError if one does not exist."""
    for rule_id in ids:
        if tx.delete(schema.ACL_BINDING_RULES, rule_id) is None:
            raise NotFoundError("ACL binding rule not found")
