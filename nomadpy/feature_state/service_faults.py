"""The state of the faults on services, and which jobs and hosts are expected to fail because someone is testing them."""

from nomadpy.feature_state.alerts import ALERT_SILENCES
from nomadpy.fsm.commands.base import Command
from nomadpy.models.cluster.alerts import FAULT
from nomadpy.models.cluster.restarts import SETTLE_S
from nomadpy.models.faults import SERVICE_KINDS, FaultKey, StoredFault
from nomadpy.models.job_owner import owning_stack
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec, select, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables.future_times import period, within

MAX_ACTIVE = 16
MAX_ENDED = 200
"""Both are per namespace."""
_RETENTION_NS = 3600 * SECOND


SERVICE_FAULTS: TableSpec[FaultKey, StoredFault] = TableSpec(
    "service_faults",
    key_type=FaultKey,
    row_type=StoredFault,
    indexes={
        "namespace": lambda row: row.status.namespace,
        "active": lambda row: not row.status.ended or None,
    },
)


class ServiceFaultSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=123):
    """Add or update a fault on a service. Adding one deletes the namespace's old faults."""

    row: StoredFault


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


def announced_jobs(state: Reads, now_ns: int) -> set[tuple[str, str]]:
    """Return the namespace and ID of each job whose failures a test has announced."""
    return _announced(state, now_ns, "job/")


def jobs_under_test(state: Reads, now_ns: int) -> set[tuple[str, str]]:
    """Return those jobs, the targets of current and recent faults, and the other members of the targets' stacks."""
    targets = {
        (row.status.namespace, job_id)
        for row in values(state.rows(SERVICE_FAULTS))
        if row.status.end_time + SETTLE_S * SECOND > now_ns
        for job_id in (row.status.job, *row.status.injected_jobs)
    }
    stacks = {
        (job.namespace, stack)
        for key in targets
        if (job := state.job(*key)) and (stack := owning_stack(job))
    }
    members = {
        (namespace, job.id)
        for namespace, stack in stacks
        for job in state.jobs(namespace)
        if owning_stack(job) == stack
    }
    return announced_jobs(state, now_ns) | targets | members


def faulted_hosts(state: Reads, now_ns: int) -> set[str]:
    """Return the names of the hosts with a current or recent fault."""
    return {name for _, name in _announced(state, now_ns, "host/")}


def _announced(state: Reads, now_ns: int, prefix: str) -> set[tuple[str, str]]:
    return {
        (silence.namespace, silence.subject.removeprefix(prefix))
        for silence in values(state.rows(ALERT_SILENCES))
        if silence.kind == FAULT
        and silence.end_time > now_ns
        and silence.subject.startswith(prefix)
    }


def apply_service_fault_set(tx: Transaction, c: ServiceFaultSet) -> None:
    store(tx, c.row)


STATE = StateModule(
    tables=(SERVICE_FAULTS,),
    handlers=(apply_service_fault_set,),
    time_rules={
        SERVICE_FAULTS: within("status", period("start_time", "end_time")),
    },
    hooks=Hooks(on_namespace_delete=(delete_namespace,)),
)
