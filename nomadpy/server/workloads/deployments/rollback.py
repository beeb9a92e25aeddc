"""Choose the version that a failed deployment rolls back to, and its status description. Pure.

The descriptions match Nomad's because programs parse them. A version that would change nothing
is not registered again, so a failed rollback does not trigger another one.
"""

import msgspec

from nomadpy.jobspec.data_mounts import detached_mounts
from nomadpy.jobspec.multiregion import given_back
from nomadpy.jobspec.validation.writers import writer_errors
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.scheduler.reconcile.canaries import described
from nomadpy.scheduler.reconcile.descriptions import DEPLOYMENT_RUNNING, DEPLOYMENT_SUCCESSFUL
from nomadpy.server.workloads.deployments.replaced_secrets import ReadVariable, revert_obstacle
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.jobs import same_spec
from nomadpy.state.tables.port_claims import enforced_conflicts


class Rollback(msgspec.Struct, frozen=True):
    """The outcome of a failed deployment. `job` is the stable version to register, or None for no
    rollback.
    """

    description: str
    job: Job | None = None


def last_stable(snapshot: Snapshot, deployment: Deployment) -> Job | None:
    """The newest stable version of the deployment's job, as it was registered; None when there is none."""
    versions = snapshot.job_versions(deployment.namespace, deployment.job_id)
    return next((job for job in versions if job.stable and not job.stop), None)


def rollback(
    snapshot: Snapshot,
    deployment: Deployment,
    reason: str,
    read_variable: ReadVariable,
    *,
    wanted: bool = True,
) -> Rollback:
    """Return the outcome of a deployment that fails for `reason`. `wanted` is whether a failed
    group has auto_revert.

    A job that has since been updated or stopped is not rolled back.
    """
    current = snapshot.job(deployment.namespace, deployment.job_id)
    if (
        not wanted
        or current is None
        or current.stop
        or current.version != deployment.job_version
        or current.create_index != deployment.job_create_index
    ):
        return Rollback(reason)
    stable = last_stable(snapshot, deployment)
    if stable is None:
        return Rollback(f"{reason} - no stable job version to auto revert to")
    # A failover that runs out of capacity keeps what it managed to place.
    without_failover = given_back(current)
    if same_spec(without_failover, _scaled_as(given_back(stable), without_failover)):
        return Rollback(
            f"{reason} - not rolling back to stable job version {stable.version} as current job has same specification"
        )
    if _would_reread_inputs(
        deployment, without_failover, _scaled_as(given_back(stable), without_failover)
    ):
        return Rollback(
            f"{reason} - not rolling back to stable job version {stable.version} as it would read the same template "
            "inputs; correct the variable, then run the job again"
        )
    if obstacle := revert_obstacle(stable, current, read_variable):
        return Rollback(
            f"{reason} - not rolling back to stable job version {stable.version} as {obstacle}"
        )
    if second_writers := writer_errors(_scaled_as(stable, current), current):
        return Rollback(
            f"{reason} - not rolling back to stable job version {stable.version} as in {second_writers[0]}"
        )
    if clashes := enforced_conflicts(snapshot, stable):
        # The state machine would reject the rollback, and the deployment would never end.
        return Rollback(
            f"{reason} - not rolling back to stable job version {stable.version} as {clashes[0]}"
        )
    if detached := dict.fromkeys(mount.label for mount in detached_mounts(current, stable)):
        reason += f" - detaching {', '.join(detached)}, whose data is kept"
    return Rollback(f"{reason} - rolling back to job version {stable.version}", stable)


def _would_reread_inputs(deployment: Deployment, current: Job, stable: Job) -> bool:
    """Whether only template inputs changed, and a rollback would have to start tasks, which read the current values.

    Unpromoted canaries have replaced nothing, so going back from them starts no task.
    """

    def without_inputs(job: Job) -> Job:
        groups = [
            msgspec.structs.replace(group, inputs_version=0) for group in job.task_groups or []
        ]
        return msgspec.structs.replace(job, task_groups=groups)

    before = {group.name: group.inputs_version for group in stable.task_groups or []}
    changed = {g.name for g in current.task_groups or [] if g.inputs_version != before.get(g.name)}
    replaced_tasks = any(
        state.promoted or not state.desired_canaries
        for name, state in (deployment.task_groups or {}).items()
        if name in changed
    )
    return replaced_tasks and same_spec(without_inputs(current), without_inputs(stable))


def _scaled_as(stable: Job, current: Job) -> Job:
    """Return the stable version with the counts that scaling policies have set since.

    Scaling a broken job does not make it a different job; otherwise every scaling step would
    restart the rollback.
    """
    scaled = {
        group.name: group
        for group in current.task_groups or []
        if group.scaling is not None and group.scaling.enabled
    }
    return msgspec.structs.replace(
        stable,
        task_groups=[
            msgspec.structs.replace(
                group, count=scaled[group.name].count, scaling=scaled[group.name].scaling
            )
            if group.name in scaled and group.scaling is not None
            else group
            for group in stable.task_groups or []
        ],
    )


def is_safe_to_undo(snapshot: Snapshot, deployment: Deployment) -> bool:
    """Whether a stack's update failed before any new process started, so that it cannot have migrated any data.

    A file whose `failure_action` is not a rollback gets a progress deadline, and keeps its choice.
    """
    stable, previous = last_stable(snapshot, deployment), deployment.job_version - 1
    job = snapshot.job_version(deployment.namespace, deployment.job_id, previous)
    if job and job.stop:
        tasks = (task for group in job.task_groups or () for task in group.tasks or ())
        if any("writable_copies" in (task.config or {}) for task in tasks):
            previous -= 1  # `up` stops a service to move its written files to volumes.
    if (
        stable is None
        or owning_stack(stable) is None
        or stable.version != previous
        or any(state.progress_deadline for state in (deployment.task_groups or {}).values())
    ):
        return False
    allocs = snapshot.allocs_by_deployment(deployment.id)
    # An allocation on a lost node may have started without reporting it.
    return bool(allocs) and all(
        alloc.client_status in ("pending", "failed")
        and alloc.task_states
        and all(task.started_at == ZERO_TIME for task in alloc.task_states.values())
        for alloc in allocs
    )


def has_auto_revert(deployment: Deployment) -> bool:
    """Whether any group of the deployment asks for a rollback."""
    return any(state.auto_revert for state in (deployment.task_groups or {}).values())


def unblocked(deployment: Deployment) -> tuple[str, str]:
    """Return the status and description for unblocking a pending or blocked deployment."""
    if deployment.status == "blocked":
        return "successful", DEPLOYMENT_SUCCESSFUL
    with_canaries = described(deployment)
    if with_canaries is deployment:
        return "running", DEPLOYMENT_RUNNING
    return "running", with_canaries.status_description
