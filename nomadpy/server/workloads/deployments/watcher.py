"""Advance deployments: reevaluate jobs as allocations become healthy, promote canaries, and fail
stuck deployments.

The pure logic is in server/workloads/deployments/progress.py and server/workloads/deployments/rollback.py. The
watcher calls it after changes and at deadlines. The behavior matches Nomad's deployment
watcher.
"""

import asyncio
from collections.abc import Iterable

import msgspec

from nomadpy.fsm.commands import (
    AllocTransition,
    DeploymentPromote,
    DeploymentUpdate,
    EvalUpsert,
)
from nomadpy.models.allocations.allocation import Allocation, DesiredTransition
from nomadpy.models.calls.services import CanaryTraffic
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.deployments.canary_errors import (
    REPORT_DELAY_NS,
    failing_canaries,
    has_limits,
)
from nomadpy.server.workloads.deployments.progress import (
    Review,
    failed_allocs,
    hold_of,
    hopeless,
    is_done,
    review,
    tally,
    with_hold,
)
from nomadpy.server.workloads.deployments.rollback import is_safe_to_undo, rollback
from nomadpy.server.workloads.deployments.traffic import Traffic
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import DEPLOYMENTS

log = logs.get(__name__)

# Health reports arrive per allocation. Coalesce simultaneous ones into one evaluation.
GATHER_S = 0.25
AGAIN_NS = 15_000_000_000
"""A scheduler pass that still found work does not complete the deployment, and nothing else may
trigger another.
"""


class DeploymentWatcher(Duty):
    """Watches every active deployment."""

    name = "deployment-watcher"
    tables = ("deployments", "allocs")

    def __init__(self, core: Core, keyring: Keyring, traffic: Traffic | None = None) -> None:
        self._core = core
        self._keyring = keyring
        self.traffic = traffic or Traffic()
        self.traffic.on_canary_errors = self._review_canaries
        self._dirty: set[str] = set()
        self._seen: dict[str, tuple[int, int]] = {}
        self._deadline: dict[str, int] = {}
        self._reevaluate_at: dict[str, int] = {}
        self._promote_at: dict[str, int] = {}
        self._wake = asyncio.Event()

    def restore(self, _: Snapshot) -> None:
        """Discard state from an earlier leadership term."""
        self._seen.clear()
        self._deadline.clear()
        self._reevaluate_at.clear()
        self._promote_at.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Review deployments that changed, or whose allocations did."""
        for change in changes.changes:
            after = change.after
            if after is None:
                continue
            if change.table == "deployments":
                self._review_again(after.id)
            elif change.table == "allocs" and after.deployment_id and after != change.before:
                self._review_again(after.deployment_id)

    def _review_canaries(self, alloc_ids: list[str]) -> None:
        snapshot = self._core.snapshot()
        for alloc_id in alloc_ids:
            if (alloc := snapshot.alloc(alloc_id)) is not None and alloc.deployment_id:
                self._review_again(alloc.deployment_id)

    def _canary_traffic(self, namespace: str, service: str) -> Iterable[CanaryTraffic]:
        now_s = self._core.clock.monotonic()
        return self.traffic.total((namespace, service), now_s=now_s).ingress.canaries

    def _review_again(self, deployment_id: str) -> None:
        self._dirty.add(deployment_id)
        self._wake.set()

    async def _review_all(self) -> None:
        table = self._core.snapshot().tables[DEPLOYMENTS.name]
        async for job in in_steps(table.index_keys("live_job")):
            self._dirty.update(table.members("live_job", job))

    async def run(self) -> None:
        """Review every active deployment, then what changed or is due, until canceled."""
        await self._review_all()
        while True:
            await self._wait()
            now_ns = self._core.clock.now_ns()
            due = [k for k, at in self._deadline.items() if at <= now_ns]
            work = sorted(self._dirty.union(due))
            self._dirty.clear()
            for deployment_id in work:
                try:
                    await self._review_deployment(deployment_id)
                except NomadError as error:
                    log.warning(
                        "failed to check deployment",
                        deployment_id=deployment_id,
                        error=error.message,
                    )
                    self._dirty.add(deployment_id)
                # A new leader reviews all of them, and each may have thousands of allocations.
                await asyncio.sleep(0)

    async def _wait(self) -> None:
        self._wake.clear()
        if not self._dirty:
            wait_s = None
            if self._deadline:
                first = min(self._deadline.values()) - self._core.clock.now_ns()
                wait_s = max(0.0, first / 1e9)
            if not await wait_at_most(self._wake, wait_s):
                return
            if len(self._dirty) == 1 and self._has_all_reports(*self._dirty):
                return
        await asyncio.sleep(GATHER_S)

    def _has_all_reports(self, deployment_id: str) -> bool:
        """Return whether the last placed allocation has just become healthy, which leaves no reports to coalesce."""
        if (seen := self._seen.get(deployment_id)) is None:
            return False
        deployment = self._core.snapshot().deployment(deployment_id)
        states = (deployment.task_groups or {}).values() if deployment else ()
        healthy = sum(state.healthy_allocs for state in states)
        return seen[0] < healthy == sum(state.placed_allocs for state in states)

    async def _allow_replacements(
        self, snapshot: Snapshot, deployment: Deployment, failed: list[Allocation]
    ) -> bool:
        """Let the scheduler replace failed allocations while the deployment is within its deadline."""
        states = deployment.task_groups or {}
        replaceable = [
            alloc
            for alloc in failed
            if (alloc.desired_transition is None or not alloc.desired_transition.reschedule)
            and alloc.task_group in states
            and states[alloc.task_group].progress_deadline
        ]
        evaluation = self._evaluation(snapshot, deployment) if replaceable else None
        if evaluation is None:
            return False
        await self._core.propose(
            AllocTransition(
                transitions={
                    alloc.id: msgspec.structs.replace(
                        alloc.desired_transition or DesiredTransition(), reschedule=True
                    )
                    for alloc in replaceable
                },
                evaluations=[evaluation],
            )
        )
        return True

    @counted
    async def _review_deployment(self, deployment_id: str) -> None:
        core = self._core
        snapshot = core.snapshot()
        deployment = snapshot.deployment(deployment_id)
        if deployment is None or deployment.status not in DEPLOYMENT_ACTIVE:
            self._seen.pop(deployment_id, None)
            self._deadline.pop(deployment_id, None)
            self._reevaluate_at.pop(deployment_id, None)
            self._promote_at.pop(deployment_id, None)
            return
        allocs = snapshot.allocs_by_deployment(deployment_id)
        failed = failed_allocs(allocs) if deployment.status != "paused" else []
        verdict = hopeless(deployment, failed) or failing_canaries(
            deployment, allocs, self._canary_traffic
        )
        if verdict is None and await self._allow_replacements(snapshot, deployment, failed):
            return
        now_ns = core.clock.now_ns()
        if verdict is None:
            seen = self._seen.setdefault(deployment_id, (0, 0))
            verdict = review(deployment, allocs, now_ns=now_ns, seen=seen)
        if verdict.promote and has_limits(allocs):
            due = self._promote_at.setdefault(deployment_id, now_ns + REPORT_DELAY_NS)
            if now_ns < due:
                verdict = msgspec.structs.replace(verdict, promote=False, deadline_ns=due)
        hold = hold_of(core.extensions.deployment_gates, snapshot, deployment)
        verdict = with_hold(verdict, hold, deployment, now_ns)
        if is_done(deployment) and hold is None:
            due = self._reevaluate_at.setdefault(deployment_id, now_ns + AGAIN_NS)
            if due <= now_ns:
                due = self._reevaluate_at[deployment_id] = now_ns + AGAIN_NS
                verdict = msgspec.structs.replace(verdict, evaluate=True)
            self._deadline[deployment_id] = due
        elif verdict.deadline_ns:
            self._deadline[deployment_id] = verdict.deadline_ns
        else:
            self._deadline.pop(deployment_id, None)
        if verdict.fail:
            await self._fail(snapshot, deployment, verdict)
        elif verdict.promote:
            evaluation = self._evaluation(snapshot, deployment)
            await core.propose(
                DeploymentPromote(deployment_id=deployment_id, groups=None, evaluation=evaluation)
            )
            log.info("canaries promoted", deployment_id=deployment_id)
        elif verdict.evaluate:
            evaluation = self._evaluation(snapshot, deployment)
            if evaluation is not None:
                await core.propose(EvalUpsert(evals=[evaluation]))
                self._seen[deployment_id] = tally(deployment)

    async def _fail(self, snapshot: Snapshot, deployment: Deployment, verdict: Review) -> None:
        reverts = verdict.revert or is_safe_to_undo(snapshot, deployment)
        variables = variable_reader(snapshot, self._keyring)
        end = rollback(snapshot, deployment, verdict.fail, variables, wanted=reverts)
        await self._core.propose(
            DeploymentUpdate(
                deployment_id=deployment.id,
                status="failed",
                description=end.description,
                evaluation=self._evaluation(snapshot, deployment),
                job=end.job,
            )
        )
        log.info("deployment failed", deployment_id=deployment.id, reason=end.description)

    def _evaluation(self, snapshot: Snapshot, deployment: Deployment) -> Evaluation | None:
        """Return an evaluation for the deployment's job, or None if the job was purged."""
        core = self._core
        return new_evaluations.for_deployment(
            snapshot, deployment, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
