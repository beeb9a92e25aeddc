"""The leader loop that archives older results, and keeps the archive within its limit."""

import asyncio
from collections.abc import Sequence
from itertools import islice

from nomadpy.fsm.commands import RunSegmentCompact, RunSegmentsDelete
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.workloads.runs import archive_plan
from nomadpy.state import archived_runs
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.table import select
from nomadpy.state.schema import RUN_CLOCK, RUN_NOTICES, RUN_SEGMENTS, RUNS
from nomadpy.state.tables import run_archive, run_limits

log = logs.get(__name__)

INTERVAL_S = 1.0
SEGMENTS_PER_ROUND = 200
"""Limits how long cleanup delays the archiving of new results."""
SEGMENTS_PER_DELETE = 2
"""Deleting a full segment takes about 5 ms, during which no other entry is applied."""


class RunArchiver(Duty):
    """Writes nothing while every namespace has few results."""

    name = "run-archiver"
    tables = (RUNS.name, RUN_NOTICES.name, RUN_SEGMENTS.name, RUN_CLOCK.name)

    def __init__(self, core: Core, run_blocking: RunBlocking) -> None:
        self._core = core
        self._run_blocking = run_blocking
        self._wake = asyncio.Event()

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        while True:
            self._wake.clear()
            try:
                await self._round()
            except NomadError as error:
                log.warning("failed to archive results", error=error.message)
                self._wake.set()
            await self._wake.wait()
            await asyncio.sleep(INTERVAL_S)

    @counted
    async def _round(self) -> None:
        core = self._core
        expired = run_archive.expired(core.snapshot(), run_limits.clock_ns(core.snapshot()))
        await self._delete([segment.number for segment in islice(expired, SEGMENTS_PER_ROUND)])
        with_deleted = select(core.snapshot().rows(RUN_SEGMENTS), "has_deleted", True)
        for segment in with_deleted[:SEGMENTS_PER_ROUND]:
            data = await self._run_blocking(archived_runs.compacted, segment)
            await core.propose(
                RunSegmentCompact(number=segment.number, erased=segment.deleted, data=data)
            )
        for namespace in core.snapshot().namespaces():
            if archive_plan.needs_archiving(core.snapshot(), namespace.name):
                await self._archive(namespace.name)
            if run_limits.archive_excess_bytes(core.snapshot(), namespace.name) > 0:
                await self._delete_early(namespace.name)

    async def _archive(self, namespace: str) -> None:
        commands = await self._run_blocking(
            archive_plan.archive_commands, self._core.snapshot(), namespace
        )
        for command in commands:
            await self._core.propose(command)

    async def _delete_early(self, namespace: str) -> None:
        numbers = await self._run_blocking(
            archive_plan.segments_to_delete_early, self._core.snapshot(), namespace
        )
        if numbers:
            log.warning("deleting results early", namespace=namespace, segments=len(numbers))
            await self._delete(numbers)

    async def _delete(self, numbers: Sequence[int]) -> None:
        for start in range(0, len(numbers), SEGMENTS_PER_DELETE):
            batch = list(numbers[start : start + SEGMENTS_PER_DELETE])
            await self._core.propose(RunSegmentsDelete(numbers=batch))
