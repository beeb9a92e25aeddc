"""Writes for namespaces. A namespace that is in use cannot be deleted."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.quotas.usage import PRESENT
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, ValidationError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import _alerts, images, web_certificates


def upsert(tx: Transaction, namespaces: Iterable[Namespace]) -> None:
    """Insert or replace namespaces. Raises ValidationError for a quota that is not there."""
    for namespace in namespaces:
        if namespace.quota and tx.quota(namespace.quota) is None:
            raise ValidationError(
                f'namespace "{namespace.name}" names quota "{namespace.quota}", which does not exist: '
                "make it first (nomadpy quota apply)"
            )
        before = tx.namespace(namespace.name)
        created = tx.index if before is None else before.create_index
        stored = msgspec.structs.replace(namespace, create_index=created, modify_index=tx.index)
        tx.put(schema.NAMESPACES, namespace.name, stored)


def delete(tx: Transaction, names: Iterable[str], *, region: str) -> None:
    """Remove namespaces, all of them or none. region: named in the error.

    Raises InvalidRequestError (the default one), NotFoundError, ValidationError that names everything that is left in one.
    """
    problems: list[str] = []
    for name in names:
        if name == schema.DEFAULT_NAMESPACE:
            raise InvalidRequestError("can not delete default namespace", status=500)
        if tx.delete(schema.NAMESPACES, name) is None:
            raise NotFoundError("Namespace not found")
        web_certificates.delete_namespace(tx, name)
        _alerts.delete_namespace(tx, name)
        images.delete_namespace(tx, name)
        problems += [f'namespace "{name}" {what}: [{region}]' for what in left_in(tx, name)]
    if problems:
        raise ValidationError(format_errors(problems))


def left_in(tx: Reads, name: str) -> list[str]:
    """What keeps a namespace, in the words of Nomad."""
    found: list[str] = []
    if any(job.status != "dead" for job in tx.jobs(name)):
        found.append("has non-terminal jobs in regions")
    if tx.rows(schema.ALLOCS).total(name).get(PRESENT):
        found.append("has non-terminal allocations in regions")
    if any(True for _ in tx.host_volumes(name)) or any(True for _ in tx.csi_volumes(name)):
        found.append("has volumes associated with it in regions")
    if any(True for _ in tx.variables(name)):
        found.append("has variables associated with it in regions")
    if tx.rows(schema.KV).total(name):
        found.append("has KV entries in regions")
    if tx.rows(schema.SERVICE_DETAILS).count("external", name):
        found.append("has external services in regions")
    if any(True for _ in tx.frameworks(name)):
        found.append("has frameworks in regions")
    return found
