"""Sample tasks that have a `scaling` block, and store the recommendations from
scheduler/scaling/sizing.py.

The load is independent of cluster size: a few allocations per group are sampled at a limited
rate, so more groups only make a round longer. Usage is written to the log hourly and whenever a
recommendation changes, and a new leader resumes from there.
"""

import asyncio
from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.recommendations import (
    TASK_USAGE,
    RecommendationDelete,
    RecommendationUpsert,
    UsageRecord,
    recommendation_for,
)
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.autoscaling.recommendation import Target, Usage
from nomadpy.models.jobs.job import Job
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.scheduler.scaling.sizing import Sizing, read_sizings, recommend
from nomadpy.scheduler.scaling.usage import with_samples
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.settings import AutoscalerSettings
from nomadpy.server.scaling.metric_sources.allocation_usage import NodeCaller
from nomadpy.server.scaling.metric_sources.task_usage import oom_kills, task_samples
from nomadpy.state.schema import JOBS, JobKey

log = logs.get(__name__)

JOBS_AT_ONCE = 5
ASKED_OF_GROUP = 10
CALLS_PER_S = 50
SAVE_S = 3600.0
_STEP = 1000
"""The number of allocations to read before yielding to the event loop."""


class _History(msgspec.Struct):
    """The usage history of one job's tasks. `offered` holds the targets that had a recommendation
    at the last check.
    """

    create_index: int
    sampled_s: float
    saved_s: float
    usages: dict[Target, Usage] = {}
    offered: set[Target] = set()


class Recommender(Duty):
    """Samples jobs in round-robin order."""

    name = "recommender"

    def __init__(self, core: Core, settings: AutoscalerSettings, nodes: NodeCaller) -> None:
        self._core = core
        self._settings = settings
        self._nodes = nodes
        self._histories: dict[JobKey, _History] = {}

    def stop(self) -> None:
        """Drop the samples that were not saved."""
        self._histories.clear()

    async def run(self) -> None:
        """Run sampling rounds until canceled."""
        while True:
            await asyncio.sleep(self._settings.sample_interval_s)
            keys = self._core.snapshot().rows(JOBS).members("sized", True)
            self._histories = {key: self._histories[key] for key in keys if key in self._histories}
            if keys:
                waiting = iter(keys)
                async with asyncio.TaskGroup() as tasks:
                    for number in range(JOBS_AT_ONCE):
                        tasks.create_task(self._work(waiting), name=f"recommender-{number}")

    async def _work(self, waiting: Iterator[JobKey]) -> None:
        for key in waiting:
            try:
                await self._size(key)
            except NomadError as error:
                log.warning("failed to save recommendation", job_id=key[1], error=error.message)
            except Exception:
                # An error here must not take down the other leader duties.
                log.exception("failed to compute recommendations for job", job_id=key[1])
            await asyncio.sleep(0)

    @counted
    async def _size(self, key: JobKey) -> None:
        core = self._core
        job = core.snapshot().job(*key)
        if job is None or not (sizings := read_sizings(job)[0]):
            return
        history = self._history(job, sizings)
        now_s = core.clock.monotonic()
        elapsed_s, history.sampled_s = min(now_s - history.sampled_s, SAVE_S), now_s
        for running in await self._read_allocations(key, history):
            await self._sample(running, history, elapsed_s)
        newest = core.snapshot().job(*key)
        if newest is None or newest.job_modify_index != job.job_modify_index:
            return
        offered = set(history.offered)
        written = [await self._offer(target, sizing, history) for target, sizing in sizings.items()]
        if any(written) or offered != history.offered or now_s - history.saved_s >= SAVE_S:
            await core.propose(UsageRecord(usages=list(history.usages.values())))
            history.saved_s = now_s

    def _history(self, job: Job, sizings: Mapping[Target, Sizing]) -> _History:
        key, now_s = (job.namespace, job.id), self._core.clock.monotonic()
        history = self._histories.get(key)
        if history is None or history.create_index != job.create_index:
            history = self._histories[key] = _History(job.create_index, now_s, now_s)
        saved = self._core.snapshot().rows(TASK_USAGE)
        history.usages = {
            target: history.usages.get(target) or saved.get(target) or Usage(target=target)
            for target in sizings
        }
        return history

    async def _read_allocations(self, key: JobKey, history: _History) -> list[list[Allocation]]:
        """Note the tasks that ran out of memory, and return the running allocations of each sized group."""
        running: dict[str, list[Allocation]] = {target[2]: [] for target in history.usages}
        now_ns = self._core.clock.now_ns()
        for number, alloc in enumerate(self._core.snapshot().allocs_of_job(*key), 1):
            if number % _STEP == 0:
                await asyncio.sleep(0)
            if alloc.task_group not in running or alloc.create_index < history.create_index:
                continue
            if (alloc.desired_status, alloc.client_status) == ("run", "running"):
                running[alloc.task_group].append(alloc)
            for target, time_ns, limit_mb in oom_kills(alloc):
                usage = history.usages.get(target)
                if usage is not None and usage.oom_ns < time_ns <= now_ns:
                    history.usages[target] = replace(usage, oom_ns=time_ns, oom_mb=limit_mb)
        return list(running.values())

    async def _sample(self, running: list[Allocation], history: _History, elapsed_s: float) -> None:
        if len(running) > ASKED_OF_GROUP:
            running = [self._core.entropy.choice(running) for _ in range(ASKED_OF_GROUP)]
        async with asyncio.TaskGroup() as tasks:
            pending = [
                tasks.create_task(task_samples(self._nodes, alloc), name=f"sample-{alloc.id}")
                for alloc in running
            ]
            await asyncio.sleep(len(pending) * JOBS_AT_ONCE / CALLS_PER_S)
        results = [task.result() for task in pending]
        for target, usage in history.usages.items():
            if samples := [result[target] for result in results if target in result]:
                history.usages[target] = with_samples(usage, samples, elapsed_s)

    async def _offer(self, target: Target, sizing: Sizing, history: _History) -> bool:
        """Create, update or withdraw a target's recommendation. Return whether anything was
        written.
        """
        core, usage = self._core, history.usages[target]
        now_ns = core.clock.now_ns()
        present = recommendation_for(core.snapshot(), target)
        recommended = recommend(
            sizing, usage, present, evaluate_after_s=self._settings.evaluate_after_s, now_ns=now_ns
        )
        if recommended is None:
            history.offered.discard(target)
            if present is not None:
                await core.propose(RecommendationDelete(ids=[present.id]))
            return present is not None
        if recommended is not present:
            recommended = replace(recommended, id=core.entropy.uuid(), region=core.settings.region)
            await core.propose(RecommendationUpsert(recommendation=recommended))
        history.offered.add(target)
        history.usages[target] = replace(usage, offered_ns=now_ns)
        return recommended is not present
