"""Scheduler.Simulate and Scheduler.Rebalance: preview allocation moves and rebalance the cluster."""

import asyncio

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.what_if import RebalanceRequest, RebalanceResponse
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import scheduler
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.scheduler.explain.rebalance import GOALS, rebalance, still_allowed, transitions_of
from nomadpy.scheduler.explain.what_if import what_if
from nomadpy.server.kernel.endpoint_base import Services, evaluations_of, written
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import admit
from nomadpy.state.engine.snapshot import Snapshot

_MAX_MOVES = 1_000


class WhatIf:
    """Handlers; they run on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._long_work = services.long_work
        self._moving = asyncio.Lock()
        """Prevents concurrent requests from spending the same disruption budget."""
        services.router.register(scheduler.SIMULATE, self.simulate)
        services.router.register(scheduler.REBALANCE, self.rebalance)

    async def simulate(self, _: CallContext, call: calls.WhatIf) -> Answer:
        """Preview the effect of changes without applying them."""
        snapshot = self._core.snapshot()
        return await self._long_work.do(lambda: self._simulated(call, snapshot))

    def _simulated(self, call: calls.WhatIf, snapshot: Snapshot) -> Answer:
        core = self._core
        changed = [
            admit(
                raw,
                core.settings,
                snapshot,
                namespace=str(raw.get("Namespace") or ""),
                rules=core.extensions.admission_rules,
            ).job
            for raw in call.request.jobs or ()
        ]
        result = what_if(
            snapshot,
            call.request,
            changed,
            now_ns=core.clock.now_ns(),
            entropy=core.entropy,
        )
        return written(result, snapshot.index)

    async def rebalance(self, _: CallContext, call: calls.Rebalance) -> Answer:
        """Find allocations to move and, unless this is a dry run, migrate them."""
        core, request = self._core, call.request
        _check(request)
        snapshot = core.snapshot()
        if request.job_id and snapshot.job(request.namespace or "default", request.job_id) is None:
            raise NotFoundError(f'job "{request.job_id}" not found')
        now_ns = core.clock.now_ns()
        result = await self._long_work.do(
            lambda: rebalance(snapshot, request, entropy=core.entropy, now_ns=now_ns)
        )
        if request.dry_run or not result.moves:
            return written(result, snapshot.index)
        async with self._moving:
            return await self._move(result, call)

    async def _move(self, result: RebalanceResponse, call: calls.Rebalance) -> Answer:
        core, snapshot = self._core, self._core.snapshot()
        moves = still_allowed(snapshot, result.moves or (), now_ns=core.clock.now_ns())
        result = msgspec.structs.replace(result, moves=moves)
        if not moves:
            return written(result, snapshot.index)
        evaluations: list[Evaluation] = []
        for key in dict.fromkeys((move.namespace, move.job_id) for move in moves):
            job = snapshot.job(*key)
            assert job is not None, "every migrated allocation belongs to a job"
            evaluations.append(
                new_evaluations.for_job(
                    job, "alloc-stop", entropy=core.entropy, now_ns=core.clock.now_ns()
                )
            )
        transitions = transitions_of(moves)
        applied = await core.propose(
            commands.AllocTransition(transitions=transitions, evaluations=evaluations),
            request_id=call.options.request_id,
        )
        ids = evaluations_of(core.snapshot(), evaluations, applied.index)
        return written(
            msgspec.structs.replace(result, eval_ids=ids, index=applied.index), applied.index
        )


def _check(request: RebalanceRequest) -> None:
    if request.goal not in ("", *GOALS):
        raise InvalidRequestError(f"goal must be pack, spread or relieve, not {request.goal!r}")
    if not 0 < request.max_moves <= _MAX_MOVES:
        raise InvalidRequestError(f"MaxMoves must be from 1 to {_MAX_MOVES}")
    if request.max_per_job < 1:
        raise InvalidRequestError("MaxPerJob must be at least 1")
