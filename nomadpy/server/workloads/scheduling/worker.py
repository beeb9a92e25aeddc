"""Dequeue evaluations, schedule them against a snapshot, submit the plans, and record the results.

`scheduler.schedule_batch` is pure and runs in another thread; this module does its I/O. Ready
evaluations are scheduled as a batch, each as if the earlier plans had been applied, so many
small jobs share one thread switch and one log entry. If a plan is only partially applied, its
evaluation is retried on a newer snapshot up to ATTEMPTS times. It is then blocked until
capacity appears or a minute passes.

All workers run on the leader. `LocalWorker` schedules locally, and follower_worker.py
offloads to a follower. Their plans can conflict, so after SHARED_ROUNDS rounds a worker plans
exclusively. Only exclusive rounds count as attempts.
"""

import abc
import asyncio
from collections.abc import Callable, Iterable

import msgspec

from nomadpy.fsm.commands import EvalUpsert
from nomadpy.models import gotime
from nomadpy.models.cluster.agent import SchedulerWorker
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import Plan, PlanOutcome
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.runtime import logs
from nomadpy.runtime.errors import DeadlineError, NomadError
from nomadpy.scheduler.decision import failed
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.scheduler.placement.node_partition import Lane
from nomadpy.scheduler.schedule import UNDECIDABLE
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty_activity import Rounds
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.server.workloads.scheduling.planner import Decided, Decisions, Planner
from nomadpy.server.workloads.scheduling.planning_gate import PlanningGate
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

ATTEMPTS = {"service": 5, "system": 5, "batch": 2, "sysbatch": 2}
SNAPSHOT_WAIT_S = 10.0
SHARED_ROUNDS = 2
CANCELED_AT_ONCE = 200
REDUNDANT = "canceled because a more recent eval covers the same node updates"

CORE_TYPE = "_core"
"""Nomad's name for garbage collection. Here it is a duty of the leader, whatever the workers do."""


class Held(msgspec.Struct):
    """A dequeued evaluation. `newest` is the minimum index of its next snapshot, and `attempts`
    counts attempts without progress.
    """

    evaluation: Evaluation
    token: str
    newest: int
    attempts: int = 0


class WorkerParts(msgspec.Struct, frozen=True, kw_only=True):
    """State shared by all workers. `rounds` counts batches, and `contention` returns current
    framework demand.
    """

    core: Core
    queue: EvalQueue
    applier: PlanApplier
    gate: PlanningGate
    run_blocking: RunBlocking
    rounds: Rounds
    contention: Callable[[], Contention | None]


class Worker(abc.ABC):
    """The dequeue, schedule, submit and acknowledge loop. Failed evaluations are returned to the
    broker.
    """

    planner: str
    """The label of its metrics."""

    def __init__(self, parts: WorkerParts, server_id: str) -> None:
        """server_id: the server that runs the scheduler."""
        self._parts = parts
        self._core = parts.core
        self._broker = parts.queue.broker
        self._server_id = server_id
        self._busy = False

    @abc.abstractmethod
    def _types(self) -> list[str]:
        """Return the evaluation types that this worker currently accepts."""

    @abc.abstractmethod
    async def _decide(self, held: list[Held], lane: Lane | None) -> Decisions | None:
        """Schedule on a snapshot at least as recent as the leader's. Return None to leave the batch to another worker."""

    async def _wait_for_work(self) -> None:
        ready = self._parts.queue.ready
        async with ready:
            await ready.wait_for(lambda: self._broker.has_ready(self._types()))

    def _backlog(self) -> bool:
        return self._broker.ready_count() >= self._core.settings.evaluations_at_once

    def _dequeue_batch(self, types: list[str]) -> list[Held]:
        """Dequeue up to one batch. Each evaluation is for a different job, as the broker
        guarantees.
        """
        core = self._core
        token = core.entropy.uuid()
        batch: list[Held] = []
        while len(batch) < core.settings.evaluations_at_once:
            evaluation = self._broker.dequeue(types, token, now=core.clock.monotonic())
            if evaluation is None:
                break
            batch.append(Held(evaluation, token, evaluation.modify_index))
        return batch

    async def _finish(self, held: list[Held]) -> None:
        """Run rounds until each evaluation is acknowledged or back in the broker."""
        queue, gate = self._parts.queue, self._parts.gate
        queue.wake()
        self._busy = True
        node_updates = [
            item.evaluation for item in held if item.evaluation.triggered_by == "node-update"
        ]
        shared_left = SHARED_ROUNDS
        with self._parts.rounds.one(self._core.clock):
            while held:
                others = bool(gate.helping) or self._core.settings.schedulers > 1
                shared = others and shared_left > 0
                async with gate.shared() if shared else gate.alone():
                    held = await self._round(held, shared=shared)
                shared_left -= 1
            await self._cancel_redundant(node_updates)
        self._busy = False
        queue.wake()
        async with queue.ready:
            # Acknowledging may have made the job's next evaluation ready.
            queue.ready.notify_all()

    async def _cancel_redundant(self, done: list[Evaluation]) -> None:
        """Cancel redundant queued evaluations. Otherwise a job on a thousand lost nodes would be
        scheduled a thousand times.
        """
        core = self._core
        redundant = [
            waiting
            for finished in done
            for waiting in self._broker.take_redundant(finished.namespace, finished.job_id)
        ]
        for at in range(0, len(redundant), CANCELED_AT_ONCE):
            canceled = [
                msgspec.structs.replace(evaluation, status="canceled", status_description=REDUNDANT)
                for evaluation in redundant[at : at + CANCELED_AT_ONCE]
                if not _is_finished(core.snapshot(), evaluation)
            ]
            try:
                await core.propose(EvalUpsert(evals=canceled))
            except NomadError:
                # They may still be pending, so they are scheduled after all.
                for evaluation in redundant[at:]:
                    self._broker.enqueue(
                        evaluation, now=core.clock.monotonic(), now_ns=core.clock.now_ns()
                    )
                return

    def _lane(self) -> Lane | None:
        """The nodes to prefer in a shared round; None when no other worker plans or is about to."""
        parts = self._parts
        if (parts.gate.sharing == 1 and not self._backlog()) or parts.contention() is not None:
            return None
        planners = parts.gate.helping | {self._server_id}
        if own_types(self._core):
            planners.add(self._core.settings.id)
        return Lane(sorted(planners).index(self._server_id), len(planners))

    async def _round(self, held: list[Held], *, shared: bool) -> list[Held]:
        """Decide and submit once; returns the evaluations that need another round."""
        core = self._core
        try:
            await core.raft.wait_applied(
                max(item.newest for item in held), timeout_s=SNAPSHOT_WAIT_S
            )
        except NomadError as error:
            for item in held:
                self._nack(item, error)
            return []
        for item in [item for item in held if _is_finished(core.snapshot(), item.evaluation)]:
            held.remove(item)
            self._acknowledge(item)
        decisions = await self._decide(held, self._lane() if shared else None) if held else []
        if decisions is None:
            core.metrics.count("nomad.nomad.worker.taken_back", len(held))
            for item in held:
                self._broker.put_back(item.evaluation.id, item.token)
            return []
        return await self._apply_decisions(held, decisions, shared=shared)

    async def _apply_decisions(
        self, held: list[Held], decisions: Decisions, *, shared: bool
    ) -> list[Held]:
        retries: list[Held] = []
        written: list[tuple[Held, list[Evaluation]]] = []
        async with asyncio.TaskGroup() as submissions:
            for item, decision in zip(held, decisions, strict=True):
                if isinstance(decision, Exception):
                    self._nack(item, decision)
                elif decision.plan is not None:
                    submissions.create_task(
                        self._submit(item, decision.plan, retries, shared=shared)
                    )
                elif _is_finished(self._core.snapshot(), item.evaluation):
                    self._acknowledge(item)
                else:
                    written.append((item, decision.evaluations))
        first_rejected = min(map(held.index, retries), default=len(held))
        for item in [item for item in retries if item.attempts >= _attempts(item.evaluation)]:
            retries.remove(item)
            written.append((item, self._given_up(item.evaluation)))
        await self._write(written)
        # Later decisions counted the rejected plan's resources as used. No log entry frees them, so nothing
        # would unblock those evaluations.
        for decision in decisions[first_rejected + 1 :]:
            if isinstance(decision, Decided):
                self._parts.queue.unblock(evaluation.id for evaluation in decision.evaluations)
        return retries

    async def _submit(self, item: Held, plan: Plan, retries: list[Held], *, shared: bool) -> None:
        """Submit one plan. If it is only partially applied, add its evaluation to `retries`."""
        metrics = self._core.metrics
        try:
            if not self._broker.extend(
                item.evaluation.id, item.token, now=self._core.clock.monotonic()
            ):
                raise DeadlineError("the evaluation was reassigned to another worker")
            plan = msgspec.structs.replace(plan, eval_token=item.token)
            # These are equal within one process, but dashboards use both names.
            with (
                metrics.timed("nomad.nomad.worker.submit_plan"),
                metrics.timed("nomad.nomad.plan.submit"),
            ):
                outcome = await self._parts.applier.submit(plan)
        except NomadError as error:
            self._nack(item, error)
            return
        metrics.count("nomad.nomad.plan.submitted", planner=self.planner)
        if outcome.complete:
            self._acknowledge(item)
            return
        metrics.count("nomad.nomad.plan.conflicts", planner=self.planner)
        if not shared and not made_progress(plan, outcome):
            item.attempts += 1
        item.newest = max(outcome.refresh_index, item.newest)
        retries.append(item)

    async def _write(self, written: list[tuple[Held, list[Evaluation]]]) -> None:
        """Write evaluations that end without a plan, all in one entry."""
        if not written:
            return
        try:
            await self._core.propose(
                EvalUpsert(
                    evals=[evaluation for _, evaluations in written for evaluation in evaluations]
                )
            )
        except NomadError as error:
            for item, _ in written:
                self._nack(item, error)
        else:
            for item, _ in written:
                self._acknowledge(item)

    def _given_up(self, evaluation: Evaluation) -> list[Evaluation]:
        return failed(
            evaluation,
            "maximum attempts reached",
            snapshot_index=self._core.snapshot().index,
            now_ns=self._core.clock.now_ns(),
            entropy=self._core.entropy,
        )

    def _acknowledge(self, item: Held) -> None:
        clock = self._core.clock
        self._broker.ack(
            item.evaluation.id, item.token, now=clock.monotonic(), now_ns=clock.now_ns()
        )

    def _nack(self, item: Held, error: Exception) -> None:
        """Return an evaluation to the broker, which redelivers it up to a limit."""
        evaluation = item.evaluation
        try:
            raise error
        except NomadError as known:
            log.warning("failed to finish evaluation", eval_id=evaluation.id, error=known.message)
        except UNDECIDABLE:
            log.exception("scheduling failed", eval_id=evaluation.id, job_id=evaluation.job_id)
        self._broker.nack(evaluation.id, item.token, now=self._core.clock.monotonic())


class LocalWorker(Worker):
    """A worker that schedules on the leader."""

    planner = "leader"

    def __init__(self, parts: WorkerParts) -> None:
        super().__init__(parts, parts.core.settings.id)
        self._planner = Planner(parts.core, parts.run_blocking)
        self._started_ns = parts.core.clock.now_ns()

    def note(self, changes: ChangeSet) -> None:
        """Record an applied entry's changes."""
        self._planner.note(changes)

    def shown(self) -> SchedulerWorker:
        """Return the worker's status in API form."""
        return shown_worker(self._core, self._started_ns, busy=self._busy)

    async def run(self) -> None:
        """Work until canceled."""
        while True:
            if batch := self._dequeue_batch(self._types()):
                await self._finish(batch)
            else:
                await self._wait_for_work()

    def _types(self) -> list[str]:
        return own_types(self._core)

    async def _decide(self, held: list[Held], lane: Lane | None) -> Decisions:
        return await self._planner.decide(
            [item.evaluation for item in held],
            now_ns=self._core.clock.now_ns(),
            lane=lane,
            contention=self._parts.contention(),
        )


def _paused(core: Core) -> bool:
    return not core.settings.schedulers or core.snapshot().scheduler_config().pause_eval_broker


def own_types(core: Core) -> list[str]:
    """The types of jobs that this server schedules now."""
    return [] if _paused(core) else list(core.settings.scheduler_types)


def shown_worker(core: Core, started_ns: int, *, busy: bool) -> SchedulerWorker:
    """This server's scheduler as operators see it."""
    paused = _paused(core)
    idle_status = "Paused" if paused else "WaitingToDequeue"
    return SchedulerWorker(
        id=core.settings.id,
        enabled_schedulers=shown_types(core.settings.scheduler_types),
        started=gotime.from_ns(started_ns),
        status="Paused" if paused else "Started",
        workload_status="Scheduling" if busy else idle_status,
    )


def shown_types(types: Iterable[str]) -> list[str]:
    """Return the scheduler types in API form, which include the leader's garbage collection."""
    return [*types, CORE_TYPE]


def _attempts(evaluation: Evaluation) -> int:
    return ATTEMPTS.get(evaluation.type, 2)


def _is_finished(snapshot: Snapshot, evaluation: Evaluation) -> bool:
    """Whether it was canceled or collected while queued, or completed by a plan whose response was
    lost.
    """
    present = snapshot.eval(evaluation.id)
    return present is None or present.status in EVAL_TERMINAL


def made_progress(plan: Plan, outcome: PlanOutcome) -> bool:
    """Whether a partially applied plan placed anything, which leaves less for the next attempt."""
    if plan.all_at_once or not outcome.rejected_nodes:
        return False
    rejected = set(outcome.rejected_nodes)
    return any(alloc.node_id not in rejected for alloc in plan.placements)
