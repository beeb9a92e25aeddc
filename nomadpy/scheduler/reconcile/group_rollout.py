"""Manage a service job's deployment during one scheduling pass: which one is current, what it allows, and how it finishes.

See system_rollout.py for system jobs, and server/workloads/deployments/watcher.py for failure detection.
"""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import DeploymentStatusUpdate
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.reconcile.alloc_sets import retried_deployment
from nomadpy.scheduler.reconcile.descriptions import (
    DEPLOYMENT_NEWER_JOB,
    DEPLOYMENT_STOPPED,
    DEPLOYMENT_SUCCESSFUL,
    DEPLOYMENT_WAITS,
)
from nomadpy.scheduler.reconcile.new_deployment import with_group
from nomadpy.scheduler.reconcile.reconciled import Placement, Reconciled
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.snapshot import Snapshot


def is_deployed(job: Job, group: TaskGroup) -> bool:
    """Whether a new version of the group gets a deployment."""
    update = group.update
    return job.type == "service" and bool(update and update.max_parallel > 0) and group.count > 0


class GroupRollout:
    """Tracks one job's deployment across its groups, and records changes in the pass's result.

    current: the deployment for the job's version. old: the previous deployment. retried: the ID of the failed
    deployment that this pass retries, or "".
    """

    def __init__(
        self,
        job: Job | None,
        evaluation: Evaluation,
        snapshot: Snapshot,
        result: Reconciled,
        *,
        now_ns: int,
        entropy: Entropy,
    ) -> None:
        self._job = job
        self._evaluation = evaluation
        self._snapshot = snapshot
        self._result = result
        self._now_ns = now_ns
        self._entropy = entropy
        self.current: Deployment | None = None
        self.old: Deployment | None = None
        self.retried = ""

    def settle(self) -> None:
        """Find the deployment of the job's version; cancel an active one of another version."""
        latest = self._snapshot.latest_deployment(
            self._evaluation.namespace, self._evaluation.job_id
        )
        if latest is None:
            return
        active = latest.status in DEPLOYMENT_ACTIVE
        job = self._job
        if job is None or job.stop:
            if active:
                self._cancel(latest, DEPLOYMENT_STOPPED)
        elif latest.job_version != job.version or latest.job_create_index != job.create_index:
            self.old = latest
            if active:
                self._cancel(latest, DEPLOYMENT_NEWER_JOB)
        elif self._is_retried(latest):
            self.old = latest
        elif latest.status != "successful":
            self.current = self._result.deployment = latest

    def _is_retried(self, latest: Deployment) -> bool:
        self.retried = retried_deployment(latest, self._evaluation)
        return bool(self.retried)

    def _cancel(self, deployment: Deployment, description: str) -> None:
        self._result.deployment_updates.append(
            DeploymentStatusUpdate(
                deployment_id=deployment.id, status="cancelled", description=description
            )
        )

    def state(self, group: TaskGroup) -> DeploymentState | None:
        """Return the group's state in the current deployment."""
        states = self.current.task_groups if self.current else None
        return (states or {}).get(group.name)

    def is_held(self, group: TaskGroup) -> bool:
        """Whether the group waits for its region's turn, or will not get one."""
        current = self.current
        if current is None or not current.is_multiregion:
            return False
        return current.status in ("pending", "failed") and self.state(group) is not None

    def may_replace(self, place: Placement) -> bool:
        """Whether a slot can be filled while the deployment is paused, failed or waiting for canaries.

        Only existing allocations are replaced then, except for a failed deployment's own failures, which would recur.
        """
        previous, deployment = place.previous, self.current
        if previous is None:
            return False
        if deployment is None or deployment.status not in ("paused", "failed"):
            return True
        return not (place.rescheduled and previous.deployment_id == deployment.id)

    def limit(
        self, job: Job, group: TaskGroup, kept: list[Allocation], destructive: list[Allocation]
    ) -> int:
        """Return how many allocations this pass may replace."""
        update = group.update
        if job.type != "service" or update is None or update.max_parallel <= 0 or not destructive:
            return max(group.count, len(destructive))
        deployment = self.current
        if deployment is None:
            return update.max_parallel
        if deployment.status in ("paused", "failed"):
            return 0
        limit = update.max_parallel
        for alloc in kept:
            if alloc.deployment_id != deployment.id:
                continue
            status = alloc.deployment_status
            if status is not None and status.healthy is False:
                # An unhealthy allocation halts the rollout.
                return 0
            if status is None or not status.healthy:
                limit -= 1
        return max(limit, 0)

    def begin(
        self,
        job: Job,
        group: TaskGroup,
        allocs: list[Allocation],
        *,
        updating: bool,
        placing: bool,
        canarying: bool,
    ) -> None:
        """Begin a deployment, or add the group to the one begun in this pass, when this version is new to the group."""
        update = group.update
        if update is None or not is_deployed(job, group):
            return
        result = self._result
        if self.current is not None and not result.new_deployment:
            return
        known = any(same_version(alloc.job, job) for alloc in allocs)
        if known and not updating and not (self.retried and placing):
            return
        result.new_deployment = result.new_deployment or self.current is None
        self.current = with_group(
            self.current,
            self._evaluation,
            job,
            group.name,
            update,
            total=group.count,
            canaries=update.canary if canarying else 0,
            now_ns=self._now_ns,
            entropy=self._entropy,
        )
        result.deployment = self.current

    def is_complete(self, group: TaskGroup) -> bool:
        """Whether the group has as many healthy allocations as the deployment requires."""
        deployment = self.current
        state = (deployment.task_groups or {}).get(group.name) if deployment else None
        if state is None:
            return True
        if state.desired_canaries and not state.promoted:
            return False
        return state.healthy_allocs >= max(state.desired_total, state.desired_canaries)

    def finish(self) -> None:
        """Mark the deployment as successful, or as blocked by other regions. Call when every group is complete and no
        work remains.
        """
        deployment = self.current
        if deployment is None or self._result.new_deployment:
            return
        if deployment.status == "running" and deployment.task_groups:
            waits_for_regions = deployment.is_multiregion
            self._result.deployment_updates.append(
                DeploymentStatusUpdate(
                    deployment_id=deployment.id,
                    status="blocked" if waits_for_regions else "successful",
                    description=DEPLOYMENT_WAITS if waits_for_regions else DEPLOYMENT_SUCCESSFUL,
                )
            )
