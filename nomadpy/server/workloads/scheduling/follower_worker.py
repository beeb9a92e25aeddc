"""A leader worker that offloads scheduling to a follower. See scheduling/planning.py for the
follower's side.

The leader keeps ownership of the evaluations. It sends a batch with its applied index and
submits the returned plans itself. As a result, the follower's snapshot includes every earlier
plan for these jobs, late responses are dropped, and a new leader has nothing to take over. If
the follower fails, the batch returns to the broker immediately and does not count as a
delivery.
"""

import asyncio

import msgspec

from nomadpy.models.scheduling.follower_planning import PlanBatch, PlannedBatch, PlannerCheck
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import servers
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, UnreachableError
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.server.kernel.members import Outgoing
from nomadpy.server.kernel.settings import SCHEDULER_TYPES
from nomadpy.server.workloads.scheduling.planner import Decisions, decode
from nomadpy.server.workloads.scheduling.worker import Held, Worker, WorkerParts, own_types

log = logs.get(__name__)

CHECK_EVERY_S = 0.5
CHECK_TIMEOUT_S = 1.5
BATCH_TIMEOUT_S = 30.0
"""The time limit for a follower that keeps passing checks. It is below the broker's own limit."""
PAUSE_S = 5.0
"""How long a follower that failed or declined gets no work."""


class FollowerWorker(Worker):
    """Takes evaluations when there is a backlog, and those of types that the leader does not
    schedule.
    """

    planner = "follower"

    def __init__(self, parts: WorkerParts, outgoing: Outgoing, server_id: str) -> None:
        super().__init__(parts, server_id)
        self._outgoing = outgoing
        self._problem = ""

    async def run(self) -> None:
        """Work until canceled, or until the follower has left the cluster."""
        helping = self._parts.gate.helping
        helping.add(self._server_id)
        try:
            while self._address():
                await self._wait_for_work()
                await self._process_batch()
                if self._server_id not in helping:
                    await asyncio.sleep(PAUSE_S)
        finally:
            helping.discard(self._server_id)

    async def _process_batch(self) -> None:
        """Process one batch, after checking that the follower is up to date."""
        try:
            offered = await self._check(self._core.snapshot().index)
        except NomadError as error:
            self._failed(error)
            return
        types = self._types()
        batch = self._dequeue_batch([kind for kind in types if kind in offered])
        if batch:
            self._parts.gate.helping.add(self._server_id)
            await self._finish(batch)
        elif self._broker.has_ready(types):
            self._parts.gate.helping.discard(self._server_id)

    def _types(self) -> list[str]:
        core = self._core
        left_to_leader = [] if self._backlog() else own_types(core)
        types = [kind for kind in SCHEDULER_TYPES if kind not in left_to_leader]
        if not types or core.snapshot().scheduler_config().pause_eval_broker:
            return []
        # Concurrent planners would each take the entire share that frameworks leave to jobs.
        return types if self._parts.contention() is None else []

    async def _decide(self, held: list[Held], lane: Lane | None) -> Decisions | None:
        if self._parts.contention() is not None:
            return None
        batch = PlanBatch(
            check=self._required(self._core.snapshot().index),
            evaluations=[item.evaluation for item in held],
            now_ns=self._core.clock.now_ns(),
            lane=None if lane is None else (lane.number, lane.count),
        )
        try:
            reply = await self._plan(batch)
            decisions: Decisions = await self._parts.run_blocking(decode, reply.decisions)
        except NomadError as error:
            self._failed(error)
            return None
        self._problem = ""
        return decisions

    async def _plan(self, batch: PlanBatch) -> PlannedBatch:
        """Wait for the response as long as the follower passes checks, because a long pass is not a
        failure.
        """
        # Errors are returned: a task group with a failed task drops a cancellation that arrives at the same time.
        async with asyncio.TaskGroup() as tasks:
            call = tasks.create_task(self._send(batch), name="plan-batch")
            watch = tasks.create_task(self._watch(), name="watch-planner")
            await asyncio.wait([call, watch], return_when=asyncio.FIRST_COMPLETED)
            result = call.result() if call.done() else watch.result()
            call.cancel()
            watch.cancel()
        if isinstance(result, NomadError):
            raise result
        return result

    async def _send(self, batch: PlanBatch) -> PlannedBatch | NomadError:
        try:
            return await self._call(servers.PLAN_BATCH, batch, BATCH_TIMEOUT_S)
        except NomadError as error:
            return error

    async def _watch(self) -> NomadError:
        try:
            while True:
                await asyncio.sleep(CHECK_EVERY_S)
                await self._check(0)
        except NomadError as error:
            return error

    async def _check(self, index: int) -> list[str]:
        reply = await self._call(servers.CHECK_PLANNER, self._required(index), CHECK_TIMEOUT_S)
        return reply.types

    def _required(self, index: int) -> PlannerCheck:
        settings = self._core.settings
        return PlannerCheck(build=settings.build, log_format=settings.log_formats[1], index=index)

    async def _call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        address = self._address()
        if not address:
            raise UnreachableError("the server has left the cluster")
        return await self._outgoing.call(address, method, request, timeout_s=timeout_s)

    def _address(self) -> str:
        peers = self._core.raft.peers()
        return next((peer.address for peer, _ in peers if peer.id == self._server_id), "")

    def _failed(self, error: NomadError) -> None:
        self._parts.gate.helping.discard(self._server_id)
        if error.code != self._problem:
            self._problem = error.code
            log.info(
                "follower is not available for scheduling",
                server_id=self._server_id,
                error=error.message,
            )
