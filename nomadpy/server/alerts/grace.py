"""Hold back the problems that an announced restart or an injected fault explains. Pure."""

from collections.abc import Iterator, Sequence

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.service_faults import faulted_hosts, jobs_under_test
from nomadpy.models.cluster.alerts import DEPENDENCY_FAILED, LOST_HOST, Alert
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.faults.targets import services_of
from nomadpy.server.kernel.problems import Facts, Problem, Unknown
from nomadpy.state.reads import Reads
from nomadpy.state.tables.restarts import restarting_hosts

HELD = (
    "job-unhealthy",
    "ingress-errors",
    "ingress-slow",
    "volume-backup-failed",
    "volume-replica-behind",
    "image-backup-failed",
)
"""These wait in each namespace with work on the host, because jobs also fail while their database is away."""
_FAILOVER_REPORT_NS = 120 * SECOND
"""How long a database keeps reporting that it has failed over."""


def without_expected(
    results: Sequence[Problem | Unknown], facts: Facts, *, after_outage: bool
) -> Sequence[Problem | Unknown]:
    """Leave out the new problems that are expected. after_outage: every host may still be starting."""
    state = facts.state
    results = _without_fault_symptoms(results, facts)
    names = restarting_hosts(state, facts.now_ns)
    if not (names or after_outage):
        return results
    namespaces = {
        alloc.namespace
        for node in state.nodes()
        if node.name in names
        for alloc in state.allocs_by_node(node.id)
    }

    def is_expected(alert: Alert) -> bool:
        if state.rows(ALERTS).get(alert.id):
            return False
        if alert.kind in (*LOST_HOST, DEPENDENCY_FAILED):
            return after_outage or alert.subject.removeprefix("host/") in names
        return alert.kind in HELD and (after_outage or alert.namespace in namespaces)

    return [r for r in results if isinstance(r, Unknown) or not is_expected(r.alert)]


def _without_fault_symptoms(
    results: Sequence[Problem | Unknown], facts: Facts
) -> Sequence[Problem | Unknown]:
    """A host with a fault also counts as restarting, which covers its loss and the health of its jobs."""
    state, earlier_ns = facts.state, facts.now_ns - _FAILOVER_REPORT_NS
    recent_jobs, recent_hosts = jobs_under_test(state, earlier_ns), faulted_hosts(state, earlier_ns)
    if not (recent_jobs or recent_hosts):
        return results
    recent_jobs |= {
        (alloc.namespace, alloc.job_id)
        for node in state.nodes()
        if node.name in recent_hosts
        for alloc in state.allocs_by_node(node.id)
    }
    symptoms = {
        ("job-failed-over", namespace, f"job/{job_id}") for namespace, job_id in recent_jobs
    }
    symptoms.update(_current_symptoms(state, facts.now_ns))
    return [
        result
        for result in results
        if isinstance(result, Unknown)
        or state.rows(ALERTS).get(result.alert.id)
        or (result.alert.kind, result.alert.namespace, result.alert.subject) not in symptoms
    ]


def _current_symptoms(state: Reads, now_ns: int) -> Iterator[tuple[str, str, str]]:
    """Yield the kind, namespace and subject of each alert that a fault explains."""
    for namespace, job_id in jobs_under_test(state, now_ns):
        yield from (
            (kind, namespace, f"job/{job_id}") for kind in ("job-unhealthy", "out-of-memory")
        )
        for service in services_of(job) if (job := state.job(namespace, job_id)) else ():
            for kind in ("ingress-errors", "ingress-slow"):
                yield kind, namespace, f"service/{service.name}"
    if hosts := faulted_hosts(state, now_ns):
        # Peers report a host's tunnel, and all clocks are compared with the leader's.
        for node in state.nodes():
            yield from ((kind, "", f"host/{node.name}") for kind in ("tunnel-broken", "clock-skew"))
        yield from (
            (kind, "", f"host/{name}") for name in hosts for kind in ("disk-full", "clock-skew")
        )
