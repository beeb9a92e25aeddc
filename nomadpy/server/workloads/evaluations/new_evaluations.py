"""Create server-initiated evaluations for a job, a node's jobs, or a deployment.

Pure; IDs come from an Entropy.
"""

from nomadpy.jobspec.schedules.periodic import is_periodic
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.job_nodes import in_datacenters, in_pool
from nomadpy.state.engine.snapshot import Snapshot

SYSTEM_TYPES = ("system", "sysbatch")
# The state machine fills in the index for registrations. The API has none for other triggers.
_WITHOUT_JOB_INDEX = ("job-register", "deployment-watcher", "alloc-failure")


def for_job(
    job: Job,
    triggered_by: str,
    *,
    entropy: Entropy,
    now_ns: int,
    priority: int = 0,
    deployment_id: str = "",
    node_id: str = "",
) -> Evaluation:
    """Return a pending evaluation for a job. Priority 0 uses the job's priority."""
    return Evaluation(
        id=entropy.uuid(),
        namespace=job.namespace,
        priority=priority or job.priority,
        type=job.type,
        triggered_by=triggered_by,
        job_id=job.id,
        job_modify_index=0 if triggered_by in _WITHOUT_JOB_INDEX else job.modify_index,
        deployment_id=deployment_id,
        node_id=node_id,
        status="pending",
        create_time=now_ns,
        modify_time=now_ns,
    )


def for_deployment(
    snapshot: Snapshot, deployment: Deployment, *, entropy: Entropy, now_ns: int
) -> Evaluation | None:
    """An evaluation of the deployment's job, with the priority of the deployment; None when the job was purged."""
    job = snapshot.job(deployment.namespace, deployment.job_id)
    if job is None:
        return None
    return for_job(
        job,
        "deployment-watcher",
        entropy=entropy,
        now_ns=now_ns,
        deployment_id=deployment.id,
        priority=deployment.eval_priority,
    )


def is_schedulable(job: Job) -> bool:
    """False for parents that only launch children: periodic and parameterized jobs."""
    if is_periodic(job):
        return False
    return job.parameterized_job is None or job.dispatched


def for_node(
    snapshot: Snapshot, node: Node, *, entropy: Entropy, now_ns: int, new_capacity: bool = False
) -> list[Evaluation]:
    """Return a `node-update` evaluation for each job on the node, and each system job that could run on it.

    Finished jobs are left out: an evaluation could run them again, and would postpone their garbage collection.

    new_capacity: the node became usable, so include system jobs that have no allocation there yet.
    """
    evaluations: list[Evaluation] = []
    seen: set[tuple[str, str]] = set()
    for alloc in snapshot.allocs_by_node(node.id):
        key = (alloc.namespace, alloc.job_id)
        if key in seen:
            continue
        job = snapshot.job(*key) or alloc.job
        if job is None or (alloc.desired_status != "run" and _is_terminal(alloc.client_status)):
            continue
        if _is_terminal(alloc.client_status) and _is_finished(job):
            continue
        seen.add(key)
        evaluations.append(
            for_job(job, "node-update", entropy=entropy, now_ns=now_ns, node_id=node.id)
        )
    if new_capacity or node.status == "ready":
        for job in snapshot.system_jobs():
            key = (job.namespace, job.id)
            if key in seen or _is_finished(job) or not is_schedulable(job):
                continue
            if in_pool(job, node) and in_datacenters(node.datacenter, job.datacenters):
                evaluations.append(
                    for_job(job, "node-update", entropy=entropy, now_ns=now_ns, node_id=node.id)
                )
    return evaluations


def _is_finished(job: Job) -> bool:
    return job.stop or (job.type in ("batch", "sysbatch") and job.status == "dead")


def _is_terminal(client_status: str) -> bool:
    return client_status in CLIENT_TERMINAL
