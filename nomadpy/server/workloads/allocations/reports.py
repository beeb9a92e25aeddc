"""Batch allocation updates from many clients into one log entry.

One entry is in flight at a time, and updates that arrive in the meantime form the next batch. A
single update is written immediately, and thousands of them do not starve user writes in the
log.

A node keeps its queue position when its client times out and retries. Otherwise, once the
backlog exceeded the client timeout, each update would reach the front just as it expired and be
written repeatedly without ever being acknowledged.
"""

import asyncio
import heapq
import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.fsm.commands import AllocClientUpdate
from nomadpy.jobspec.dependencies import all_dependencies
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.reconcile.reschedule import next_reschedule, policy_of
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot

ENTRY_BYTES = 96 << 10
"""A larger report gets its own entry, so that its failure cannot affect others."""
_LONG_RUNNING_TYPES = ("service", "system")


class _Report(msgspec.Struct, frozen=True):
    node_id: str
    updates: list[Allocation]
    size: int
    written: asyncio.Future[int]


class AllocReports:
    """The update queue and its consumer. `write` returns only while `run` is running."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._numbers = itertools.count()
        self._queue: list[tuple[int, int]] = []
        """A heap: the place of a report's node, and the report's number."""
        self._waiting: dict[int, _Report] = {}
        self._positions: dict[str, int] = {}
        self._wake = asyncio.Event()

    async def write(self, node_id: str, updates: list[Allocation]) -> int:
        """Write one node's updates, and return the index of their entry. Raises as `Core.propose` does."""
        written: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        number, size = next(self._numbers), len(msgspec.msgpack.encode(updates))
        self._waiting[number] = _Report(node_id, updates, size, written)
        heapq.heappush(self._queue, (self._positions.setdefault(node_id, number), number))
        self._wake.set()
        try:
            return await written
        finally:
            # A client that timed out sends its updates again.
            self._waiting.pop(number, None)

    async def run(self) -> None:
        """Write reports until canceled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while batch := self._take_batch():
                await self._write_batch(batch)
            self._positions.clear()

    def _take_batch(self) -> list[_Report]:
        batch: list[_Report] = []
        size = 0
        while self._queue:
            if (report := self._waiting.get(self._queue[0][1])) is not None:
                if batch and size + report.size > ENTRY_BYTES:
                    break
                batch.append(report)
                size += report.size
                self._positions.pop(report.node_id, None)
            heapq.heappop(self._queue)
        return batch

    async def _write_batch(self, batch: list[_Report]) -> None:
        core = self._core
        updates = [update for report in batch for update in report.updates]
        evaluations = evaluations_after(
            core.snapshot(), updates, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        waiting = (report.written for report in batch if not report.written.done())
        try:
            applied = await core.propose(AllocClientUpdate(allocs=updates, evaluations=evaluations))
        except NomadError as error:
            for written in waiting:
                written.set_exception(error)
        else:
            for written in waiting:
                written.set_result(applied.index)


def evaluations_after(
    snapshot: Snapshot, updates: Iterable[Allocation], *, entropy: Entropy, now_ns: int
) -> list[Evaluation]:
    """Return an evaluation for each job with an allocation that ended unexpectedly or whose node
    reconnected.

    This includes a completed service, which happens after restoring a snapshot from before it
    was stopped.
    """
    evaluations: dict[tuple[str, str], Evaluation] = {}
    for update in updates:
        alloc = snapshot.alloc(update.id)
        if alloc is None or alloc.client_status == update.client_status:
            continue
        key = (alloc.namespace, alloc.job_id)
        job = snapshot.job(*key)
        if job is None or key in evaluations:
            continue
        unexpected_statuses = (
            ("failed", "complete") if job.type in _LONG_RUNNING_TYPES else ("failed",)
        )
        failed = update.client_status in unexpected_statuses and alloc.desired_status == "run"
        if (
            failed and not _is_final(job, alloc, update, now_ns)
        ) or alloc.client_status == "unknown":
            trigger = "alloc-failure" if failed else "reconnect"
            evaluations[key] = new_evaluations.for_job(job, trigger, entropy=entropy, now_ns=now_ns)
    return list(evaluations.values())


def _is_final(job: Job, alloc: Allocation, update: Allocation, now_ns: int) -> bool:
    """Whether a failure leaves the scheduler nothing to do. An evaluation would then only make the job pending again."""
    group = find_group(job, alloc.task_group)
    if job.type in _LONG_RUNNING_TYPES or group is None or not same_version(alloc.job, job):
        return False
    failed = msgspec.structs.replace(
        alloc,
        task_states=update.task_states,
        client_description=update.client_description,
        modify_time=now_ns,
    )
    return not (
        any(all_dependencies(job)) or next_reschedule(failed, policy_of(job, group)).eligible
    )
