"""The scheduler workers for one leadership term."""

import asyncio
from collections.abc import Callable, Iterable

import msgspec

from nomadpy.models.cluster.agent import SchedulerWorker
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.members import Outgoing
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.scheduling.follower_worker import FollowerWorker
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.server.workloads.scheduling.worker import LocalWorker, WorkerParts
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import SCHEDULING_INPUTS

LOOK_AT_SERVERS_S = 1.0


class WorkerPool(Duty):
    """Runs the configured number of local workers (or one paused worker), plus one per follower
    with `plan_on_followers`.
    """

    name = "workers"
    tables = SCHEDULING_INPUTS

    def __init__(
        self,
        core: Core,
        queue: EvalQueue,
        applier: PlanApplier,
        run_blocking: RunBlocking,
        contention: Callable[[], Contention | None],
        outgoing: Outgoing,
    ) -> None:
        self._core = core
        self._queue = queue
        self._outgoing = outgoing
        self._parts = WorkerParts(
            core=core,
            queue=queue,
            applier=applier,
            gate=applier.gate,
            run_blocking=run_blocking,
            rounds=self.rounds,
            contention=contention,
        )
        self._workers: list[LocalWorker] = []

    def restore(self, _: Snapshot) -> None:
        """Create new workers, because the old node tables missed changes while another server was
        the leader.
        """
        count = max(1, self._core.settings.schedulers)
        self._workers = [LocalWorker(self._parts) for _ in range(count)]

    def configure(self, *, on: bool, types: Iterable[str]) -> None:
        """Enable or disable scheduling on this server, and set its job types, until restart."""
        core = self._core
        core.settings = msgspec.structs.replace(
            core.settings, schedulers=int(on), scheduler_types=tuple(types)
        )
        self._queue.wake()

    def shown(self) -> list[SchedulerWorker]:
        """Return the local workers' status. A follower has none."""
        return [worker.shown() for worker in self._workers]

    def stop(self) -> None:
        """Discard the workers, which stopped when leadership was lost."""
        self._workers = []

    def changed(self, changes: ChangeSet) -> None:
        """Keep the workers' node tables current."""
        for worker in self._workers:
            worker.note(changes)

    async def run(self) -> None:
        """Schedule until canceled."""
        async with asyncio.TaskGroup() as tasks:
            for number, worker in enumerate(self._workers):
                tasks.create_task(worker.run(), name=f"worker-{number}")
            if self._core.settings.plan_on_followers:
                await self._add_followers(tasks)

    async def _add_followers(self, tasks: asyncio.TaskGroup) -> None:
        running: dict[str, asyncio.Task[None]] = {}
        while True:
            running = {key: task for key, task in running.items() if not task.done()}
            for peer, _ in self._core.raft.peers():
                if peer.id != self._core.settings.id and peer.id not in running:
                    worker = FollowerWorker(self._parts, self._outgoing, peer.id)
                    running[peer.id] = tasks.create_task(worker.run(), name=f"worker-{peer.name}")
            await asyncio.sleep(LOOK_AT_SERVERS_S)
            # Framework demand disables follower workers, and can end without a log entry.
            self._queue.wake()
