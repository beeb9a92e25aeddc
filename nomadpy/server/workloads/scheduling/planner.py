"""Run the scheduler off the event loop on any server, reusing the node table between passes."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from nomadpy.fsm.packing import PackedPlan, pack, unpack
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import Plan
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.placement.node_table import NodeTable
from nomadpy.scheduler.schedule import schedule_batch
from nomadpy.server.kernel.core import Core
from nomadpy.state.engine.changes import ChangeSet


class Decided(msgspec.Struct, frozen=True):
    """The parts of a `Decision` that are written to the log."""

    plan: Plan | None
    evaluations: list[Evaluation]


Decisions = list[Decided | Exception]
"""One for each evaluation of a batch, in order."""


class Planner:
    """Runs one pass at a time. Do not reuse it after a canceled pass, because the thread may still
    hold the table.
    """

    def __init__(self, core: Core, run_blocking: Callable[..., Awaitable[Any]]) -> None:
        self._core = core
        self._run_blocking = run_blocking
        self._table = NodeTable()
        self.deciding = False

    def note(self, changes: ChangeSet) -> None:
        """Record an applied entry's changes. Must be called for every entry that changes nodes or allocations."""
        self._table.note(changes)
        if not self.deciding:
            # Catch up incrementally instead of in one step when the next evaluation arrives.
            self._table.catch_up(self._core.snapshot())

    async def decide(
        self,
        evaluations: list[Evaluation],
        *,
        now_ns: int,
        lane: Lane | None,
        contention: Contention | None = None,
    ) -> Decisions:
        """Schedule evaluations of different jobs on this server's newest state."""
        core, metrics = self._core, self._core.metrics
        started_s = metrics.monotonic()
        self.deciding = True
        decisions = await self._run_blocking(
            schedule_batch,
            evaluations,
            core.snapshot(),
            now_ns=now_ns,
            entropy=core.entropy,
            table=self._table,
            contention=contention,
            lane=lane,
        )
        self.deciding = False
        each_ms = (metrics.monotonic() - started_s) * 1000 / len(evaluations)
        for evaluation in evaluations:
            metrics.observe(f"nomad.nomad.worker.invoke_scheduler_{evaluation.type}", each_ms)
        return [
            decision
            if isinstance(decision, Exception)
            else Decided(decision.plan, decision.evaluations)
            for decision in decisions
        ]


class _Sent(msgspec.Struct, frozen=True, omit_defaults=True):
    """Exactly one field is set. A plan includes its evaluations."""

    plan: PackedPlan | None = None
    evaluations: list[Evaluation] = []
    error: str = ""


def encode(decisions: Decisions) -> list[bytes]:
    """Encode a follower's decisions."""
    return [msgspec.msgpack.encode(_sent(decision)) for decision in decisions]


def decode(encoded: list[bytes]) -> Decisions:
    """Decode a follower's decisions. Raises NomadError if one is corrupt."""
    try:
        return [_received(msgspec.msgpack.decode(data, type=_Sent)) for data in encoded]
    except (msgspec.MsgspecError, UnicodeDecodeError) as cause:
        raise NomadError(f"cannot decode the scheduling decision: {cause}") from cause


def _sent(decision: Decided | Exception) -> _Sent:
    if isinstance(decision, Exception):
        return _Sent(error=f"scheduling failed on a follower: {decision!r}")
    if decision.plan is None:
        return _Sent(evaluations=decision.evaluations)
    return _Sent(plan=pack(decision.plan))


def _received(sent: _Sent) -> Decided | Exception:
    if sent.error:
        return NomadError(sent.error)
    if sent.plan is None:
        return Decided(None, sent.evaluations)
    plan = unpack(sent.plan)
    return Decided(plan, plan.evaluations)
