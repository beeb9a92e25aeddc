"""Derive the next status of this region's deployment from its status in the job's other regions.
Pure.

A pending deployment is waiting for its turn, a running one behaves as usual, and a blocked one
is healthy and waiting for the others. Each region decides for itself, so there is no
coordinator to lose.
"""

from collections.abc import Mapping

from nomadpy.models.jobs.job import Job, Multiregion, MultiregionStrategy
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.server.workloads.deployments.rollback import unblocked
from nomadpy.state.engine.snapshot import Snapshot

ABSENT = "not registered"
SILENT = "no response"
DONE = "done"
"""The region has nothing to deploy, or has deployed on its own."""

SETTLED = frozenset({"blocked", "successful", DONE})
UNDER_WAY = frozenset({"pending", "running", "paused"})


def rollout_status(snapshot: Snapshot, job: Job | None, rollout_id: str) -> str:
    """Return a rollout's local status: its deployment's status, DONE or ABSENT."""
    if job is None:
        return ABSENT
    versions = {
        version.version: version
        for version in snapshot.job_versions(job.namespace, job.id)
        if version.multiregion
        and version.multiregion.rollout
        and version.multiregion.rollout.id == rollout_id
    }
    if not versions:
        return ABSENT
    deployments = [
        deployment
        for deployment in snapshot.deployments_by_job(job.namespace, job.id)
        if deployment.job_create_index == job.create_index and deployment.job_version in versions
    ]
    if not deployments:
        newest = versions[max(versions)]
        return "pending" if _deploys(newest) and not newest.stable else DONE
    latest = max(deployments, key=lambda deployment: deployment.create_index)
    return DONE if latest.status == "successful" and not latest.is_multiregion else latest.status


def _deploys(job: Job) -> bool:
    return job.type == "service" and any(
        group.count > 0 and group.update is not None and group.update.max_parallel > 0
        for group in job.task_groups or ()
    )


def next_status(
    deployment: Deployment, block: Multiregion, region: str, others: Mapping[str, str]
) -> tuple[str, str]:
    """Return an active deployment's next status and description. others: each region's `rollout_status`, or SILENT."""
    strategy = block.strategy or MultiregionStrategy()
    earlier = block.names[: block.names.index(region)]
    fatal = {"fail_all": list(others), "fail_local": []}.get(strategy.on_failure or "", earlier)
    if failed := [name for name in fatal if others[name] == "failed"]:
        return "failed", f'Failed because the deployment in region "{failed[0]}" failed'
    waiting_for: list[str] = []
    if deployment.status == "pending":
        waiting_for = [name for name in earlier if others[name] not in {*SETTLED, "failed"}]
        if not strategy.max_parallel or len(waiting_for) < strategy.max_parallel:
            waiting_for = [name for name, status in others.items() if status == ABSENT]
    elif deployment.status != "blocked":
        return deployment.status, deployment.status_description
    elif "successful" not in others.values():
        # A region that is successful has seen all others settled, or an operator has unblocked it.
        waiting_for = [name for name, status in others.items() if status not in SETTLED]
    if not waiting_for:
        return unblocked(deployment)
    listed = ", ".join(f"{name} ({others[name]})" for name in waiting_for)
    return deployment.status, f"Deployment waits for other regions: {listed}"
