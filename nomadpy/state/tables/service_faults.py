"""Writes for the active and recent faults on services."""

from nomadpy.models.faults import SERVICE_KINDS, StoredFault
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import SERVICE_FAULTS

MAX_ACTIVE = 16
MAX_ENDED = 200
"""Both are per namespace."""
_RETENTION_NS = 3600 * SECOND


def store(tx: Transaction, row: StoredFault) -> None:
    """Add or update a fault. An ended fault never changes. Raises ConflictError and InvalidRequestError."""
    previous = tx.rows(SERVICE_FAULTS).get(row.key)
    if previous is None:
        _admit(tx, row)
    if previous is None or not previous.status.ended:
        tx.put(SERVICE_FAULTS, row.key, row)


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's faults, so that a new one with its name does not inherit them."""
    for key in list(tx.rows(SERVICE_FAULTS).members("namespace", namespace)):
        tx.delete(SERVICE_FAULTS, key)


def _admit(tx: Transaction, row: StoredFault) -> None:
    namespace = row.status.namespace
    if tx.namespace(namespace) is None:
        raise InvalidRequestError(f'namespace "{namespace}" does not exist')
    others = sorted(
        select(tx.rows(SERVICE_FAULTS), "namespace", namespace),
        key=lambda other: (-other.status.end_time, other.key),
    )
    active = [other for other in others if not other.status.ended]
    if len(active) >= MAX_ACTIVE:
        raise ConflictError(f"a namespace can have {MAX_ACTIVE} active faults; stop one first")
    for other in active:
        if (fault := other.status).end_time > tx.now_ns and would_mask(row, other):
            raise ConflictError(
                f"{fault.fault} is already active on {fault.target}; wait for it to end, or run "
                f"`nomadpy operator fault stop {fault.id[:8]}`"
            )
    for position, ended in enumerate(other for other in others if other.status.ended):
        if position >= MAX_ENDED or ended.status.end_time + _RETENTION_NS < tx.now_ns:
            tx.delete(SERVICE_FAULTS, ended.key)


def would_mask(row: StoredFault, other: StoredFault) -> bool:
    """Whether two faults act on the same processes or packets, so that only one of them would have an effect."""
    first, second = row.status, other.status
    if first.injected_jobs.isdisjoint(second.injected_jobs):
        return False
    if SERVICE_KINDS[first.fault].family != SERVICE_KINDS[second.fault].family:
        return False
    if first.replica and second.replica and row.replica != other.replica:
        return False
    if first.port and second.port and first.port != second.port:
        return False
    if first.fault == second.fault == "dns":
        return True
    if "dns" in (first.fault, second.fault):
        return not (second if first.fault == "dns" else first).caller
    return not (first.caller and second.caller) or first.job == second.job
