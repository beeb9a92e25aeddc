"""Find what else could make a stack's requests fail, so that its release is not blamed. Pure."""

from collections.abc import Iterator, Sequence

from nomadpy.feature_state.alerts import ALERT_SILENCES
from nomadpy.feature_state.service_faults import SERVICE_FAULTS
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.cluster.alerts import FAULT
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.dependencies import PROXY_PORTS, current_failures
from nomadpy.models.nodes.node import is_suspect
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.ordering import has_instances
from nomadpy.server.applications.releases.progress import current_allocations
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values

_RECENT_NS = 10 * SECOND
"""How long a lost instance or a fault still counts, so that no observation misses it."""


def disturbance(
    row: StoredRelease, state: Snapshot, now_ns: int, working: Sequence[Allocation] = ()
) -> str:
    """Return a clause that completes "while ...", or "". working: the old instances, if they do better than the new ones."""
    namespace = row.release.namespace
    job_ids = {*row.baseline.bystanders, *(step.job_id for step in row.release.services)}
    if _has_fault(state, namespace, job_ids, now_ns):
        return "a fault test was running"
    jobs = filter(None, (state.job(namespace, job_id) for job_id in sorted(job_ids)))
    troubles = (text for job in jobs for text in _host_trouble(row, state, job, now_ns, working))
    return next(troubles, "")


def stopped_service(row: StoredRelease, state: Snapshot, since_ns: int) -> str:
    """Like `disturbance`, for an unchanged service that is down or has restarted since then, or a service that was scaled to zero."""
    release = row.release
    for job_id in row.baseline.bystanders:
        job = state.job(release.namespace, job_id)
        allocs = current_allocations(state, job) if job else []
        tasks = (task for alloc in allocs for task in (alloc.task_states or {}).values())
        is_up = bool(allocs) and all(alloc.client_status == "running" for alloc in allocs)
        if not is_up or any(
            task.state == "pending" or gotime.to_ns(task.started_at) > since_ns for task in tasks
        ):
            return f'"{job_id}", which the release did not change, was down'
    for step in release.services:
        job = state.job(release.namespace, step.job_id)
        is_scaled = job is not None and job.job_modify_index != step.job_modify_index
        if job and is_scaled and not (step.is_migration or has_instances(job)):
            return f'"{job.id}" was scaled to zero'
    return ""


def failed_proxy(state: Snapshot, job: Job) -> str:
    """Return a clause if all of a job's running instances need a service proxy that is down, or ""."""
    clause = ""
    for alloc in current_allocations(state, job):
        if alloc.client_status != "running" or (node := state.node(alloc.node_id)) is None:
            continue
        proxies = (failure for failure in current_failures(node) if PROXY_PORTS in failure.scopes)
        if (
            failure := next((proxy for proxy in proxies if proxy.impairs_alloc(alloc)), None)
        ) is None:
            return ""
        clause = failure.on(node)
    return clause


def _has_fault(state: Snapshot, namespace: str, job_ids: set[str], now_ns: int) -> bool:
    for row in select(state.rows(SERVICE_FAULTS), "namespace", namespace):
        fault = row.status
        is_recent = not fault.ended or fault.end_time > now_ns - _RECENT_NS
        if is_recent and fault.injected_jobs.intersection(job_ids):
            return True
    subjects = {f"job/{job_id}" for job_id in job_ids}
    for silence in values(state.rows(ALERT_SILENCES)):
        is_on_stack = silence.namespace == namespace and silence.subject in subjects
        is_on_host = silence.namespace == ALL_NAMESPACES
        if silence.kind == FAULT and silence.end_time > now_ns and (is_on_stack or is_on_host):
            return True
    return False


def _host_trouble(
    row: StoredRelease, state: Snapshot, job: Job, now_ns: int, working: Sequence[Allocation]
) -> Iterator[str]:
    """A failing dependency explains nothing if the baseline was measured with it, or all working instances have it too."""
    known_failures = row.baseline.known_failures or ()
    working_nodes = {alloc.node_id for alloc in working}
    for alloc in state.allocs_by_job(job.namespace, job.id):
        if (node := state.node(alloc.node_id)) is None:
            continue
        is_live = alloc.client_status in ("pending", "running")
        is_recent = alloc.modify_time > now_ns - _RECENT_NS
        is_unreplaced = alloc.modify_time > row.release.submit_time and not alloc.next_allocation
        is_lost = alloc.client_status in ("lost", "unknown") and (is_recent or is_unreplaced)
        for failure in current_failures(node) if is_live or is_lost else ():
            is_harmless = (node.id, failure.name) in known_failures or working_nodes == {node.id}
            impairs = failure.impairs_alloc(alloc) or failure.impairs_job(job)
            if failure.hides(alloc) or (impairs and not is_harmless):
                yield failure.on(node)
        if is_lost or (is_live and (node.status != "ready" or is_suspect(node))):
            yield f'node "{node.name}" was unreachable'
        is_drained = alloc.desired_transition is not None and alloc.desired_transition.migrate
        if is_drained and (is_recent or is_unreplaced):
            yield f'instances were moving away from node "{node.name}"'
