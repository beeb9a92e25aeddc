"""The leader loop that releases held runs when their time has come, and at their job's rate. See state/tables/run_holds.py."""

import asyncio
import itertools
import math

from nomadpy.fsm.commands import RunsRelease
from nomadpy.models.jobs.run import Hold
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import ordered
from nomadpy.state.schema import RUNS, JobKey, RunPhase
from nomadpy.state.tables import run_holds

log = logs.get(__name__)

RUNS_PER_ENTRY = 500
BURST_S = 0.1
"""A job can start this much of a second's runs at once, so that a high rate needs few log entries."""
_MIN_SLEEP_S = 0.02
_RATE_CHECK_S = 1.0
"""How soon a changed rate limit takes effect."""
_RETRY_S = 1.0
_MAX_SLEEP_S = 60.0
"""Start times are wall-clock times, and the clock may be corrected."""


class StartTimes(Duty):
    """Idle while no run is held."""

    name = "run-start-times"
    tables = (RUNS.name,)
    waits_for_restore = True

    def __init__(self, core: Core) -> None:
        self._core = core
        self._wake = asyncio.Event()
        self._last_start_s: dict[JobKey, float] = {}
        """When the last released run of each job was due, by the monotonic clock."""
        self._blocked: set[JobKey] = set()
        """The jobs whose released runs were still waiting for capacity when the next was due."""
        self._is_pacing = False

    def changed(self, changes: ChangeSet) -> None:
        """See Duty. Any run that starts may make room for one that waits for its job's rate."""
        if self._is_pacing or any(
            change.table == RUNS.name and change.after and change.after.hold
            for change in changes.changes
        ):
            self._wake.set()

    async def run(self) -> None:
        """See Duty."""
        # The previous leader may have just released a run.
        now_s = self._core.clock.monotonic()
        self._last_start_s = dict.fromkeys(_paced_jobs(self._core.snapshot()), now_s)
        while True:
            self._wake.clear()
            try:
                wait_s = min(await self._release_due(), await self._release_paced())
            except NomadError as error:
                log.warning("failed to release held runs", error=error.message)
                wait_s = _RETRY_S
            await asyncio.sleep(_MIN_SLEEP_S)
            await wait_at_most(self._wake, None if wait_s == math.inf else wait_s - _MIN_SLEEP_S)

    async def _release_due(self) -> float:
        """Return how long to wait for the next start time."""
        now_ns = self._core.clock.now_ns()
        held = ordered(self._core.snapshot().rows(RUNS), RUNS, "held")
        due = held.between(("time",), ("time", now_ns + 1))
        if run_ids := [row.run.id for row in itertools.islice(due, RUNS_PER_ENTRY)]:
            await self._release(run_ids, "time")
            return 0.0
        first = next(iter(held.between(("time",), ("time", math.inf))), None)
        if first is None:
            return math.inf
        return min((first.not_before_ns - now_ns) / SECOND, _MAX_SLEEP_S)

    async def _release_paced(self) -> float:
        """Return how long to wait until a job can start another run."""
        snapshot = self._core.snapshot()
        now_s = self._core.clock.monotonic()
        self._last_start_s = {
            job: at_s
            for job, at_s in self._last_start_s.items()
            if run_holds.max_rate(snapshot, job)
        }
        jobs = _paced_jobs(snapshot)
        self._is_pacing = bool(jobs)
        self._blocked.intersection_update(jobs)
        run_ids: list[str] = []
        wait_s = _RATE_CHECK_S if jobs else math.inf
        for job in jobs:
            count = RUNS_PER_ENTRY
            if rate := run_holds.max_rate(snapshot, job):
                count = self._take_turns(snapshot, job, rate, now_s)
                if (next_s := self._last_start_s.get(job, -math.inf) + 1 / rate) > now_s:
                    wait_s = min(wait_s, next_s - now_s)
            held = ordered(snapshot.rows(RUNS), RUNS, "held")
            line = held.between(("rate", *job), ("rate", *job, math.inf))
            run_ids += [row.run.id for row in itertools.islice(line, count)]
        await self._release(run_ids, "rate")
        return wait_s

    def _take_turns(self, snapshot: Snapshot, job: JobKey, rate: float, now_s: float) -> int:
        """Return how many of a job's runs to release now, and count them toward its rate."""
        rows = snapshot.rows(RUNS)
        burst = max(1, int(rate * BURST_S))
        # Released runs that wait for capacity would all start together once there is some.
        released = rows.count("phase", (*job, RunPhase.QUEUED)) - run_holds.held(snapshot, job)
        if job in self._blocked and released < burst:
            self._blocked.discard(job)
            self._last_start_s[job] = now_s
        last_s = self._last_start_s.get(job, -math.inf)
        first_s = max(last_s + 1 / rate, now_s - (burst - 1) / rate - _MIN_SLEEP_S)
        due = math.floor((now_s - first_s) * rate) + 1
        count = max(0, min(due, burst - released, rows.count("held", (*job, "rate"))))
        if due > 0 and released >= burst:
            self._blocked.add(job)
        if count:
            self._last_start_s[job] = first_s + (count - 1) / rate
        return count

    async def _release(self, run_ids: list[str], hold: Hold) -> None:
        for batch in itertools.batched(run_ids, RUNS_PER_ENTRY, strict=False):
            await self._core.propose(RunsRelease(run_ids=list(batch), hold=hold))


def _paced_jobs(snapshot: Snapshot) -> list[JobKey]:
    keys = snapshot.tables[RUNS.name].index_keys("held")
    return sorted((namespace, job_id) for namespace, job_id, hold in keys if hold == "rate")
