"""The scheduling workers of one leadership."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

import msgspec

from nomadpy.models.agent import SchedulerWorker
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.server.core import Core
from nomadpy.server.leader.duty import Duty
from nomadpy.server.leader.eval_queue import EvalQueue
from nomadpy.server.leader.plan_applier import PlanApplier
from nomadpy.server.worker import RunBlocking, Worker
from nomadpy.state.changes import ChangeSet
from nomadpy.state.snapshot import Snapshot


class WorkerPool(Duty):
    """As many workers as the settings say; with none of them, one that is paused."""

    name = "workers"

    def __init__(
        self,
        core: Core,
        queue: EvalQueue,
        applier: PlanApplier,
        run_blocking: RunBlocking,
        contention: Callable[[], Contention | None],
    ) -> None:
        self._core = core
        self._queue = queue
        self._contention = contention
        self._applier = applier
        self._run_blocking = run_blocking
        self._workers: list[Worker] = []

    def restore(self, _: Snapshot) -> None:
        """Make new workers: the node tables of the former ones lack what changed while another server led."""
        self._workers = [
            Worker(
                self._core,
                self._queue.broker,
                self._applier,
                self._queue.ready,
                run_blocking=self._run_blocking,
                changed=self._queue.wake,
                rounds=self.rounds,
                contention=self._contention,
            )
            for _ in range(max(1, self._core.settings.schedulers))
        ]

    def configure(self, *, on: bool, types: Iterable[str]) -> None:
        """Whether this server schedules while it leads, and jobs of which types. It holds until the process ends."""
        core = self._core
        core.settings = msgspec.structs.replace(
            core.settings, schedulers=int(on), scheduler_types=tuple(types)
        )
        self._queue.wake()

    def shown(self) -> list[SchedulerWorker]:
        """The workers that run here; none on a server that follows."""
        return [worker.shown() for worker in self._workers]

    def stop(self) -> None:
        """They ended with the leadership."""
        self._workers = []

    def changed(self, changes: ChangeSet) -> None:
        """Keep the workers' node tables current."""
        for worker in self._workers:
            worker.note(changes)

    async def run(self) -> None:
        """Schedule until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for number, worker in enumerate(self._workers):
                tasks.create_task(worker.run(), name=f"worker-{number}")
