"""Create the deployment for a job version, with a state for each group being rolled out. Pure."""

import msgspec

from nomadpy.jobspec.multiregion import is_coordinated
from nomadpy.models.jobs.job import Job, UpdateStrategy
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.reconcile.canaries import described
from nomadpy.scheduler.reconcile.descriptions import DEPLOYMENT_RUNNING, DEPLOYMENT_WAITS


def with_group(
    deployment: Deployment | None,
    evaluation: Evaluation,
    job: Job,
    group: str,
    update: UpdateStrategy,
    *,
    total: int,
    canaries: int,
    now_ns: int,
    entropy: Entropy,
) -> Deployment:
    """Add a group to the pass's deployment, creating it if necessary. total: the group's desired allocation count."""
    if deployment is None:
        deployment = Deployment(
            id=entropy.uuid(),
            namespace=job.namespace,
            job_id=job.id,
            job_version=job.version,
            job_modify_index=job.modify_index,
            job_spec_modify_index=job.job_modify_index,
            job_create_index=job.create_index,
            task_groups={},
            status="running",
            status_description=DEPLOYMENT_RUNNING,
            eval_priority=evaluation.priority,
            create_time=now_ns,
            modify_time=now_ns,
        )
    state = DeploymentState(
        auto_revert=update.auto_revert,
        auto_promote=update.auto_promote,
        progress_deadline=update.progress_deadline,
        desired_total=total,
        desired_canaries=canaries,
    )
    groups = {**(deployment.task_groups or {}), group: state}
    if is_coordinated(job):
        return msgspec.structs.replace(
            deployment,
            task_groups=groups,
            is_multiregion=True,
            status="pending",
            status_description=DEPLOYMENT_WAITS,
        )
    return described(msgspec.structs.replace(deployment, task_groups=groups))


def active_for(deployment: Deployment | None, group: str) -> str:
    """Return the id of the deployment if it is active and rolls out the group, else ""."""
    if deployment is None or deployment.status not in DEPLOYMENT_ACTIVE:
        return ""
    return deployment.id if group in (deployment.task_groups or {}) else ""
