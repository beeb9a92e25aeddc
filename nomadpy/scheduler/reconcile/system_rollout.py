"""Roll out a new version of a system job: its deployment, its canaries, and how many nodes to update at a time.

An allocation is replaced on the same node, so a canary displaces the old version there. For system jobs, `canary`
is a percentage of the job's nodes. sysbatch jobs have no deployments.

Produces the updated deployment and, for each group, the allocations to replace now. nodes.py decides which
allocations each node should have, and the API handles promotion.
"""

from collections.abc import Iterable

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, TaskGroup, UpdateStrategy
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
)
from nomadpy.scheduler.reconcile.new_deployment import active_for, with_group
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.scheduler.snapshot import Snapshot


class Rollout:
    """The deployment during one pass."""

    def __init__(
        self,
        job: Job | None,
        allocs: Iterable[Allocation],
        snapshot: Snapshot,
        evaluation: Evaluation,
        *,
        now_ns: int,
        entropy: Entropy,
    ) -> None:
        self._job = job
        self._live = [alloc for alloc in allocs if not terminal(alloc)]
        self._all = list(allocs)
        self._evaluation = evaluation
        self._now_ns = now_ns
        self._entropy = entropy
        self._complete = True
        self.deployment: Deployment | None = None
        self.is_new = False
        self.retried = ""
        self.updates: list[DeploymentStatusUpdate] = []
        latest = snapshot.latest_deployment(evaluation.namespace, evaluation.job_id)
        if latest is not None:
            self._settle(latest)

    def _settle(self, latest: Deployment) -> None:
        """Remember the deployment if it is for this version, and cancel it otherwise."""
        job, active = self._job, latest.status in DEPLOYMENT_ACTIVE
        if job is None or job.stop:
            text = DEPLOYMENT_STOPPED
        elif latest.job_version != job.version or latest.job_create_index != job.create_index:
            text = DEPLOYMENT_NEWER_JOB
        else:
            self.retried = retried_deployment(latest, self._evaluation)
            if latest.status != "successful" and not self.retried:
                self.deployment = latest
            return
        if active:
            self.updates.append(
                DeploymentStatusUpdate(
                    deployment_id=latest.id, status="cancelled", description=text
                )
            )

    def part_of(self, group: str) -> str:
        """Return the deployment ID for the group's new placements, or ""."""
        return active_for(self.deployment, group)

    def plan(
        self,
        group: TaskGroup,
        *,
        nodes: int,
        placing: int,
        failed: list[Allocation],
        in_place: bool,
        destructive: list[Allocation],
    ) -> tuple[list[Allocation], bool]:
        """Return the allocations to replace now, and whether all current placements are canaries.

        nodes: how many nodes should run the group. placing: how many of them get a new placement. failed: failed
        allocations that are being retried now or are waiting for a retry.
        """
        update = group.update
        job = self._job
        if (
            job is None
            or job.type != "system"
            or update is None
            or update.max_parallel <= 0
            or nodes <= 0
        ):
            return destructive, False
        # A version that is known to be good needs no canaries, so reverting to it does not wait for promotion.
        canaries = -(-nodes * update.canary // 100) if destructive and not job.stable else 0
        self._begin(
            job,
            group,
            update,
            nodes,
            canaries,
            updating=in_place or bool(destructive),
            placing=placing,
        )
        state = self._state(group.name)
        deployed = [
            alloc
            for alloc in self._live
            if alloc.task_group == group.name
            and self.deployment is not None
            and alloc.deployment_id == self.deployment.id
        ]
        pending = [alloc for alloc in deployed if not _healthy(alloc)]
        if placing or failed or in_place or destructive or pending:
            self._complete = False
        if self.deployment is None:
            return destructive[: update.max_parallel], False
        if self.deployment.status in ("paused", "failed"):
            return [], False
        broken = [alloc for alloc in failed if alloc.deployment_id == self.deployment.id]
        if broken or any(_unhealthy(alloc) for alloc in deployed):
            return [], False
        if state is not None and state.desired_canaries and not state.promoted:
            self._complete = False
            placed = frozenset(state.placed_canaries or ())
            live_canaries = sum(alloc.id in placed for alloc in self._live)
            return destructive[: max(0, state.desired_canaries - live_canaries - placing)], True
        return destructive[: max(0, update.max_parallel - len(pending))], False

    def conclude(self, *, failed: bool) -> None:
        """Finish the deployment if no work remains. `failed` means that some node lacks capacity."""
        deployment = self.deployment
        if deployment is None or self.is_new or failed or not self._complete:
            return
        if deployment.status == "running" and deployment.task_groups:
            self.updates.append(
                DeploymentStatusUpdate(
                    deployment_id=deployment.id,
                    status="successful",
                    description=DEPLOYMENT_SUCCESSFUL,
                )
            )

    def started(self, groups: Iterable[str]) -> None:
        """Start a new deployment's progress deadline for the groups that got a placement."""
        if self.deployment is None or not self.is_new:
            return
        started_groups = set(groups)
        states = {
            name: msgspec.structs.replace(
                state, require_progress_by=gotime.from_ns(self._now_ns + state.progress_deadline)
            )
            if name in started_groups and state.progress_deadline
            else state
            for name, state in (self.deployment.task_groups or {}).items()
        }
        self.deployment = msgspec.structs.replace(self.deployment, task_groups=states)

    def _state(self, group: str) -> DeploymentState | None:
        return (self.deployment.task_groups or {}).get(group) if self.deployment else None

    def _begin(
        self,
        job: Job,
        group: TaskGroup,
        update: UpdateStrategy,
        nodes: int,
        canaries: int,
        *,
        updating: bool,
        placing: int,
    ) -> None:
        """If this version is new to the group, start a deployment or add the group to this pass's deployment."""
        if self.deployment is not None and not self.is_new:
            return
        known = any(
            same_version(alloc.job, job) for alloc in self._all if alloc.task_group == group.name
        )
        if known and not updating and not (self.retried and placing):
            return
        self.is_new = self.is_new or self.deployment is None
        self.deployment = with_group(
            self.deployment,
            self._evaluation,
            job,
            group.name,
            update,
            total=nodes,
            canaries=canaries,
            now_ns=self._now_ns,
            entropy=self._entropy,
        )


def _healthy(alloc: Allocation) -> bool:
    status = alloc.deployment_status
    return status is not None and status.healthy is True


def _unhealthy(alloc: Allocation) -> bool:
    status = alloc.deployment_status
    return status is not None and status.healthy is False
