"""Which jobs and hosts are expected to fail, because someone is testing them. Pure."""

from nomadpy.models.cluster.alerts import FAULT, SETTLE_S
from nomadpy.models.job_owner import owning_stack
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALERT_SILENCES, SERVICE_FAULTS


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
