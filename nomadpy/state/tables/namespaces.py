"""Writes for namespaces. A namespace that is in use cannot be deleted."""

from collections.abc import Iterable

from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.quotas.usage import PRESENT
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, ValidationError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import run_archive, run_files, run_limits
from nomadpy.state.tables.cluster_settings import delete_grants


def upsert(tx: Transaction, namespaces: Iterable[Namespace]) -> None:
    """Insert or replace namespaces. Raises ValidationError for an unknown quota."""
    for namespace in namespaces:
        if namespace.quota and tx.quota(namespace.quota) is None:
            raise ValidationError(
                f'namespace "{namespace.name}" names quota "{namespace.quota}", which does not exist: '
                "make it first (nomadpy quota apply)"
            )
        tx.upsert(schema.NAMESPACES, namespace.name, namespace)
        if namespace.team:
            delete_grants(tx, namespace.name)


def delete(tx: Transaction, names: Iterable[str], *, region: str) -> None:
    """Remove namespaces atomically. `region` appears in the error.

    Raises InvalidRequestError for the default namespace, NotFoundError, or ValidationError listing what a namespace
    still contains.
    """
    problems: list[str] = []
    for name in names:
        if name == schema.DEFAULT_NAMESPACE:
            raise InvalidRequestError("can not delete default namespace", status=500)
        if tx.delete(schema.NAMESPACES, name) is None:
            raise NotFoundError("Namespace not found")
        delete_contents(tx, name)
        problems += [f'namespace "{name}" {reason}: [{region}]' for reason in left_in(tx, name)]
    if problems:
        raise ValidationError(format_errors(problems))


def delete_contents(tx: Transaction, name: str) -> None:
    """Delete the rows that a later namespace with the same name must not inherit."""
    for hook in tx.schema.hooks.on_namespace_delete:
        hook(tx, name)
    run_files.delete_namespace(tx, name)
    run_limits.delete_namespace(tx, name)
    run_archive.delete_namespace(tx, name)
    delete_grants(tx, name)


def left_in(tx: Reads, name: str) -> list[str]:
    """Return the reasons that a namespace cannot be deleted, in Nomad's wording."""
    reasons: list[str] = []
    if any(job.status != "dead" for job in tx.jobs(name)):
        reasons.append("has non-terminal jobs in regions")
    if tx.rows(schema.ALLOCS).total(name).get(PRESENT):
        reasons.append("has non-terminal allocations in regions")
    if any(True for _ in tx.host_volumes(name)) or any(True for _ in tx.csi_volumes(name)):
        reasons.append("has volumes associated with it in regions")
    if any(True for _ in tx.variables(name)):
        reasons.append("has variables associated with it in regions")
    reasons += filter(None, (refusal(tx, name) for refusal in tx.schema.hooks.namespace_refusals))
    if tx.rows(schema.SERVICE_DETAILS).count("external", name):
        reasons.append("has external services in regions")
    if any(True for _ in tx.frameworks(name)):
        reasons.append("has frameworks in regions")
    return reasons
