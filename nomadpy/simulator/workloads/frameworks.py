"""Simulated frameworks that launch and kill tasks, hoard offers and restart, and the invariants of their tasks."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import msgspec

from nomadpy.feature_state.frameworks.framework_tasks import (
    framework_tasks_of_alloc,
    tasks_of_framework,
)
from nomadpy.feature_state.frameworks.schema import FRAMEWORK_TASKS
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.calls import Read, Write
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer
from nomadpy.models.frameworks import framework_calls
from nomadpy.models.frameworks.framework import (
    TASK_TERMINAL,
    Framework,
    Size,
    TaskStatus,
    launched_by,
)
from nomadpy.models.frameworks.framework_api import (
    FrameworkEvent,
    Offer,
    OfferDecline,
    TaskAcknowledge,
    TaskKill,
)
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.simulator.cluster import SimCluster
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS

CALL_TIMEOUT_S = 20.0
LAUNCH_EVERY_S = 0.5
_SIZES = (Size(300, 100, 110), Size(100, 400, 110), None)


async def events_of(stream: Stream) -> AsyncIterator[FrameworkEvent]:
    """Yield the events of a framework's or an executor's stream."""
    rest = b""
    while (chunk := await stream.receive()) is not None:
        *complete, rest = (rest + chunk).split(b"\n\n")
        for text in complete:
            yield msgspec.json.decode(text.partition(b"\ndata: ")[2], type=FrameworkEvent)


class SimFramework:
    """A framework that never reconciles, so every update must arrive on its stream.

    `launched` maps accepted tasks to their log index. `refused` tasks definitely failed to launch, and `ended` tasks have
    delivered their final update.
    """

    def __init__(self, cluster: SimCluster, number: int, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self.id = f"framework-{number}"
        self._size = _SIZES[number % len(_SIZES)]
        self._count = 0
        self._next_launch_s = 0.0
        self.launched: dict[str, int] = {}
        self.refused: set[str] = set()
        self.ended: set[str] = set()

    async def run(self, stop: asyncio.Event) -> None:
        """Keep resubscribing until canceled. Launches nothing once `stop` is set."""
        settings = Framework(id=self.id, task_size=self._size)
        while True:
            with contextlib.suppress(NomadError, TimeoutError):
                # The timeout simulates killing the process at an arbitrary step.
                async with asyncio.timeout(self._entropy.uniform(2, 25)):
                    await self._call(
                        frameworks.REGISTER, framework_calls.RegisterCall(body=settings)
                    )
                    await self._follow(stop)
            await asyncio.sleep(self._entropy.uniform(0.2, 4))

    def unsettled(self, restored_at: int) -> str:
        """Return what it is still waiting for, or "". A restore undoes the launches before its index."""
        due = [
            task
            for task, at in self.launched.items()
            if at > restored_at and task not in self.ended
        ]
        return f"{self.id} was not told the end of {due}" if due else ""

    async def _follow(self, stop: asyncio.Event) -> None:
        live = self._cluster.live()
        process = self._entropy.choice(live).process if live else None
        if process is None:
            return
        async with process.server.open(frameworks.STREAM, Read(id=self.id)) as stream:
            async for event in events_of(stream):
                if event.offer is not None and stop.is_set():
                    await self._call(frameworks.SUPPRESS, Write(id=self.id))
                elif self._entropy.uniform(0, 1) < 0.1:
                    # An offer that is hoarded, or an update that is lost.
                    continue
                elif event.offer is not None:
                    await self._respond(event.offer)
                elif event.status is not None:
                    await self._updated(event.status)

    async def _respond(self, offer: Offer) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s < self._next_launch_s:
            body = OfferDecline(offer_ids=[offer.id])
            await self._call(frameworks.DECLINE, framework_calls.DeclineCall(id=self.id, body=body))
            return
        self._next_launch_s = now_s + LAUNCH_EVERY_S
        names = [f"t{self._count + number}" for number in range(min(4, offer.slots or 2))]
        self._count += len(names)
        config = {
            "run_for": self._entropy.uniform(1, 12),
            "exit_code": self._entropy.choice([0, 0, 1]),
        }
        tasks = [
            {"ID": name, "Task": {"Driver": "mock_driver", "Config": config}} for name in names
        ]
        try:
            response = await self._call(
                frameworks.ACCEPT,
                framework_calls.AcceptCall(id=self.id, offer_ids=[offer.id], tasks=tasks),
            )
        except DefiniteError:
            self.refused.update(names)
        else:
            self.launched.update(dict.fromkeys(names, response.index))

    async def _updated(self, status: TaskStatus) -> None:
        if status.state in TASK_TERMINAL:
            self.ended.add(status.task_id)
        elif self._entropy.uniform(0, 1) < 0.1:
            await self._call(
                frameworks.KILL,
                framework_calls.KillCall(id=self.id, body=TaskKill(task_id=status.task_id)),
            )
        body = TaskAcknowledge(updates=[status])
        await self._call(
            frameworks.ACKNOWLEDGE, framework_calls.AcknowledgeCall(id=self.id, body=body)
        )

    async def _call[Q: msgspec.Struct](self, method: Method[Q, Answer], request: Q) -> Answer:
        return await self._cluster.request(self._entropy, method, request, within_s=CALL_TIMEOUT_S)


class FrameworkWorkload:
    """Runs three frameworks, and checks every entry."""

    def __init__(self, cluster: SimCluster, seed: int) -> None:
        self._cluster = cluster
        instances = [
            SimFramework(cluster, n, SeededEntropy(f"{seed}-framework-{n}"))
            for n in range(len(_SIZES))
        ]
        self._frameworks = {framework.id: framework for framework in instances}

    def start(self, stop: asyncio.Event) -> None:
        """Run the frameworks for the lifetime of the cluster."""
        for framework in self._frameworks.values():
            self._cluster.tasks.start(framework.run(stop), name=framework.id)

    @property
    def launched(self) -> int:
        """How many tasks are known to have been launched."""
        return sum(len(framework.launched) for framework in self._frameworks.values())

    def unsettled(self, restored_at: int) -> str:
        """Return why some task has not finished and been acknowledged yet, or ""."""
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            return "no leader"
        for framework in self._frameworks.values():
            if reason := framework.unsettled(restored_at):
                return reason
            if remaining := tasks_of_framework(
                leader.process.store.snapshot(), (DEFAULT_NAMESPACE, framework.id)
            ):
                return f"{framework.id} still has {remaining[0].status}"
        return ""

    def problem(self, snapshot: Snapshot, changes: ChangeSet) -> str:
        """Return the invariant that an entry violated, or ""."""
        for change in changes.changes:
            before, after = change.before, change.after
            if change.table == FRAMEWORK_TASKS.name:
                _, framework_id, task_id = change.key
                framework = self._frameworks[framework_id]
                if task_id in framework.refused:
                    return (
                        f"task {task_id} of {framework_id} exists although its launch was refused"
                    )
                if after is None and task_id not in framework.ended:
                    return f"task {task_id} was removed before {framework_id} was told its end"
                if before and after and before.ended and before.status != after.status:
                    return f"task {task_id} of {framework_id} changed after its end"
            elif change.table == ALLOCS.name and after is not None and launched_by(after.job):
                has_live_task = bool(framework_tasks_of_alloc(snapshot, after.id))
                if has_live_task == client_terminal(after):
                    return f"allocation {after.name} is {after.client_status}, and no task agrees with that"
        return ""
