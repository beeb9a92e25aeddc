"""Schedule evaluations for the leader against a follower's state. See follower_worker.py for the caller.

These calls have no side effects, so it does not matter whether the caller is still the leader or still waiting.
"""

from nomadpy.models.cluster.agent import SchedulerWorker
from nomadpy.models.scheduling.follower_planning import (
    PlanBatch,
    PlannedBatch,
    PlannerCheck,
    PlannerTypes,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import servers
from nomadpy.runtime.errors import UnsupportedError
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.workloads.scheduling.planner import Planner, encode
from nomadpy.server.workloads.scheduling.worker import own_types, shown_worker
from nomadpy.state.engine.changes import ChangeSet

CATCH_UP_S = 1.0
KEEP_TABLE_S = 60.0
"""A node table costs time for each log entry, so a follower without work drops it."""


class Planning:
    """The scheduler that this server runs as a follower."""

    def __init__(self, services: Services, run_blocking: RunBlocking) -> None:
        self._core = services.core
        self._run_blocking = run_blocking
        self._planner: Planner | None = None
        self._used_s = 0.0
        self._passes = 0
        self._started_ns = self._core.clock.now_ns()
        services.router.register(servers.CHECK_PLANNER, self.check)
        services.router.register(servers.PLAN_BATCH, self.plan)
        self._core.store.subscribe(self._changed)

    def shown(self) -> list[SchedulerWorker]:
        """Return the scheduler's status in API form."""
        if not self._core.settings.plan_on_followers:
            return []
        return [shown_worker(self._core, self._started_ns, busy=self._passes > 0)]

    async def check(self, _: CallContext, request: PlannerCheck) -> PlannerTypes:
        """Raises UnsupportedError for a leader of another release, DeadlineError when this server lags."""
        core, settings = self._core, self._core.settings
        if (request.build, request.log_format) != (settings.build, settings.log_formats[1]):
            raise UnsupportedError(
                f"{settings.name} is running a different version than the leader"
            )
        await core.raft.wait_applied(request.index, timeout_s=CATCH_UP_S)
        return PlannerTypes(types=own_types(core) if settings.plan_on_followers else [])

    async def plan(self, context: CallContext, request: PlanBatch) -> PlannedBatch:
        """Schedule a batch. Raises the same errors as `check`."""
        await self.check(context, request.check)
        if self._planner is None or self._planner.deciding:
            # The thread of an abandoned pass may still use its table.
            self._planner = Planner(self._core, self._run_blocking)
        self._used_s = self._core.clock.monotonic()
        lane = None if request.lane is None else Lane(*request.lane)
        self._passes += 1
        try:
            decisions = await self._planner.decide(
                request.evaluations, now_ns=request.now_ns, lane=lane
            )
            return PlannedBatch(decisions=await self._run_blocking(encode, decisions))
        finally:
            self._passes -= 1

    def _changed(self, changes: ChangeSet) -> None:
        if self._planner is None:
            return
        if changes.restored or self._core.clock.monotonic() - self._used_s > KEEP_TABLE_S:
            self._planner = None
        else:
            self._planner.note(changes)
