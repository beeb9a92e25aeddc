"""Advance the retention clock and delete expired results. See state/tables/run_limits.py, and archiver.py for archived ones."""

import asyncio
import itertools

from nomadpy.fsm.commands import RunsDelete
from nomadpy.models.jobs.run import RETENTION_TICK_NS
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state.schema import RUN_NOTICES, RUN_SEGMENTS, RUNS
from nomadpy.state.tables import run_limits

log = logs.get(__name__)

IN_ONE_ENTRY = 200


class RunRetention(Duty):
    """Writes nothing while the cluster has no runs."""

    name = "run-retention"

    def __init__(self, core: Core) -> None:
        self._core = core

    async def run(self) -> None:
        """Tick until canceled. A tick that is lost only keeps results longer."""
        while True:
            await asyncio.sleep(RETENTION_TICK_NS / SECOND)
            snapshot = self._core.snapshot()
            if not len(snapshot.rows(RUNS)) and not len(snapshot.rows(RUN_SEGMENTS)):
                continue
            try:
                await self._tick()
            except NomadError as error:
                log.warning("failed to delete expired runs", error=error.message)

    @counted
    async def _tick(self) -> None:
        clock_ns = run_limits.clock_ns(self._core.snapshot()) + RETENTION_TICK_NS
        while True:
            run_ids = self._expired(clock_ns)
            await self._core.propose(RunsDelete(run_ids=run_ids, clock_ns=clock_ns))
            if len(run_ids) < IN_ONE_ENTRY:
                return

    def _expired(self, clock_ns: int) -> list[str]:
        """A result stays until its notice has been delivered."""
        snapshot = self._core.snapshot()
        notices = snapshot.rows(RUN_NOTICES)
        run_ids = (
            row.run.id
            for namespace in snapshot.namespaces()
            for row in run_limits.expired(snapshot, namespace.name, clock_ns)
            if notices.get(row.run.id) is None
        )
        return list(itertools.islice(run_ids, IN_ONE_ENTRY))
