"""Writes for frameworks and their roles. Their tasks are in framework_tasks.py."""

from nomadpy.feature_state.frameworks import framework_tasks
from nomadpy.models.frameworks.framework import Framework, FrameworkKey, FrameworkRole
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction

MAX_FRAMEWORKS = 1_000
MAX_ROLES = 1_000


def upsert(tx: Transaction, framework: Framework) -> None:
    """Register a framework or replace its settings; its tasks stay. Raises InvalidRequestError, PermissionDeniedError."""
    if tx.namespace(framework.namespace) is None:
        raise InvalidRequestError(f'namespace "{framework.namespace}" does not exist')
    if not _may_take(framework, tx.framework_role(framework.role)):
        raise PermissionDeniedError(
            f'role "{framework.role}" does not exist or is not open to namespace "{framework.namespace}": leave Role '
            f"out, or ask an operator for `nomadpy framework role apply -allow {framework.namespace} {framework.role}`, with an -allow for each namespace that already uses it"
        )
    key = (framework.namespace, framework.id)
    before = tx.framework(*key)
    if before is None and len(tx.rows(schema.FRAMEWORKS)) >= MAX_FRAMEWORKS:
        raise InvalidRequestError(
            f"a cluster has at most {MAX_FRAMEWORKS} frameworks: tear down one that is not needed"
        )
    tx.upsert(schema.FRAMEWORKS, key, framework)


def delete(tx: Transaction, key: FrameworkKey, reason: str) -> None:
    """Remove a framework and stop its tasks. Raises NotFoundError."""
    if tx.delete(schema.FRAMEWORKS, key) is None:
        raise not_registered(key)
    framework_tasks.remove_all(tx, key, reason)


def not_registered(key: FrameworkKey) -> NotFoundError:
    """The error for a framework that does not exist."""
    return NotFoundError(
        f'framework "{key[1]}" not found in namespace "{key[0]}": it was never registered, was torn down, or stayed '
        "away for longer than its FailoverTimeout"
    )


def upsert_role(tx: Transaction, role: FrameworkRole) -> None:
    """Insert or replace a role. Raises InvalidRequestError."""
    before = tx.framework_role(role.name)
    if before is None and len(tx.rows(schema.FRAMEWORK_ROLES)) >= MAX_ROLES:
        raise InvalidRequestError(f"a cluster has at most {MAX_ROLES} roles: delete one first")
    _check_members(tx, role.name, role)
    tx.upsert(schema.FRAMEWORK_ROLES, role.name, role)


def delete_role(tx: Transaction, name: str) -> None:
    """Remove a role with its reservations. Raises NotFoundError, InvalidRequestError."""
    if tx.delete(schema.FRAMEWORK_ROLES, name) is None:
        raise NotFoundError(f'role "{name}" not found')
    _check_members(tx, name, None)


def _may_take(framework: Framework, role: FrameworkRole | None) -> bool:
    allowed = {framework.role, *(role.namespaces if role is not None else ())}
    return framework.namespace in allowed or "*" in allowed


def _check_members(tx: Transaction, name: str, role: FrameworkRole | None) -> None:
    for framework in tx.frameworks():
        if framework.role == name and not _may_take(framework, role):
            raise InvalidRequestError(
                f'framework "{framework.id}" of namespace "{framework.namespace}" has role "{name}" and would lose '
                "it: tear it down or give it another role first"
            )
