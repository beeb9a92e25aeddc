"""Sample the node's tasks, host and services, store the results, and serve Client.Usage.

Task runners report starts, exits and restarts as they happen, so those counts are exact and short
tasks are not missed. Everything else is sampled every FINE_STEP_S, and before each query. The same
samples give the node's outside load (agent/node/outside_load.py).
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, NoReturn

from nomadpy.agent import task_env
from nomadpy.agent.node.outside_load import Use
from nomadpy.agent.resources.counters import CgroupCounters, Reading, read_host
from nomadpy.agent.runner.observers import TaskChange
from nomadpy.agent.runner.task_machine import LIVE, Phase
from nomadpy.agent.runner.task_messages import Exited, Launched
from nomadpy.agent.usage.meters import KIB, NODE, Meter, Source, Totals, TrafficMeter, node_totals
from nomadpy.agent.usage.store import Sample, UsageStore
from nomadpy.models.jobs.resizing import wants_resizing
from nomadpy.models.nodes.stats import TaskResourceUsage
from nomadpy.models.usage import FINE_STEP_S, NodeUsageReply, NodeUsageRequest
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError, NomadError

log = logs.get(__name__)

SAMPLES_PER_WRITE = 4
"""A killed agent loses the samples that it has not written: up to a minute."""
NEW_TASK_STEP_S = 1.0
"""How often a task is measured in its first FINE_STEP_S. Runtimes remove a container's cgroup when
it exits, so a short task would otherwise have no readings.
"""
MIN_SAMPLE_S = 1.0
DRIVER_CALLS_PER_SAMPLE = 4
"""Tasks without cgroup counters are polled round-robin, because a driver's `stats` can be expensive."""
DRIVER_TIMEOUT_S = 2.0


class _Task:
    """A task that holds its reservation. `stats` is None between its starts."""

    __slots__ = ("counters", "finished", "meter", "polled_s", "source", "stats")

    def __init__(self, source: Source, meter: Meter) -> None:
        self.source = source
        self.meter = meter
        self.counters: CgroupCounters | None = None
        self.stats: Callable[[], Awaitable[TaskResourceUsage | None]] | None = None
        self.polled_s = float("-inf")
        self.finished = False


class UsageRecorder:
    """A TaskObserver that keeps the node's usage history."""

    def __init__(
        self,
        store: UsageStore | None,
        clock: Clock,
        *,
        core_mhz: float,
        host: Callable[[], Reading] = read_host,
        run_blocking: Callable[..., Awaitable[Any]] = asyncio.to_thread,
    ) -> None:
        """Without a store, it keeps no history. `core_mhz` is the frequency of one core.

        The simulator replaces `host` and `run_blocking`.
        """
        self._store = store
        self._clock = clock
        self._core_mhz = core_mhz
        self._read_host = host
        self._run_blocking = run_blocking
        self._sampled_s = clock.monotonic()
        self._host = Meter(self._sampled_s, core_mhz)
        self._host.reset(host().cpu_ns)
        self.traffic = TrafficMeter()
        self._tasks: dict[tuple[str, str], _Task] = {}
        self._finished: list[_Task] = []
        self._new: dict[_Task, float] = {}
        self._task_started = asyncio.Event()
        self._unwritten: list[Sample] = []
        self._sample_failed = False
        self._write_failed = False
        self._sampling = asyncio.Lock()
        self._querying = asyncio.Lock()
        self._has_use = asyncio.Event()
        self._has_step_ended = False
        self._has_reported_use = False
        # Since the last `next_use`: the milliseconds, and the host's and the tasks' MHz-milliseconds.
        self._step_ms = self._step_host_cpu = self._step_tasks_cpu = 0

    async def run(self) -> None:
        """Record until canceled, then write what is left."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._sample_periodically(), name="usage-samples")
                tasks.create_task(self._measure_new_tasks(), name="usage-new-tasks")
        finally:
            for task in self._tasks.values():
                self._stopped(task)
            with self._surviving_errors():
                self._close_interval(self._read_host(), self._clock.monotonic())
            await self._write()
            if self._store is not None:
                await self._run_blocking(self._store.close)

    async def next_use(self) -> Use:
        """Wait for the next periodic or early sample, and return the usage since the last call. The first call measures immediately."""
        if self._has_reported_use:
            await self._has_use.wait()
        else:
            self._has_reported_use = self._has_step_ended = True
            async with self._sampling:
                host, _ = await self._measure(list(self._tasks.values()))
            self._host.memory_kib = host.memory_bytes // KIB
        self._has_use.clear()
        host_mhz = max(1.0, self._core_mhz * (os.cpu_count() or 1))
        allocs: dict[str, tuple[float, int]] = {}
        for (alloc_id, _), task in self._tasks.items():
            cpu, memory_mb = allocs.get(alloc_id, (0.0, 0))
            allocs[alloc_id] = (
                cpu + task.meter.cpu_mhz / host_mhz,
                memory_mb + task.meter.memory_kib // KIB,
            )
        if not self._has_step_ended:
            return Use(0, 0, 0, 0, allocs, is_early=True)
        self._has_step_ended = False
        available_cpu = max(1.0, self._step_ms * host_mhz)
        use = Use(
            host_cpu=self._step_host_cpu / available_cpu,
            tasks_cpu=self._step_tasks_cpu / available_cpu,
            host_memory_mb=self._host.memory_kib // KIB,
            tasks_memory_mb=sum(task.meter.memory_kib for task in self._tasks.values()) // KIB,
            allocs=allocs,
        )
        self._step_ms = self._step_host_cpu = self._step_tasks_cpu = 0
        return use

    async def query(self, _context: object, request: NodeUsageRequest) -> NodeUsageReply:
        """Client.Usage: the matching series, up to the present."""
        if self._store is None:
            raise DefiniteError("usage_history is disabled on this client")
        # Queries wait here, where they can be canceled, instead of in a thread.
        async with self._querying:
            await self._sample()
            await self._write()
            try:
                series = await self._run_blocking(self._store.query, request)
            except OSError as error:
                raise DefiniteError(f"failed to read the usage history: {error}") from error
        return NodeUsageReply(series=tuple(series))

    def task_changed(self, change: TaskChange) -> None:
        """See TaskObserver."""
        key = (change.alloc.id, change.task.name)
        was_live, is_live = change.phase_before in LIVE, change.phase in LIVE
        restarts = change.record.state.restarts - change.before.state.restarts
        task = self._tasks.get(key)
        if task is None:
            if not is_live and not restarts:
                return
            task = self._tasks[key] = self._new_task(change)
        elif wants_resizing(change.task):
            task.meter.reserve(*_reserved(change))
        task.meter.totals.restarts += restarts
        if is_live and not was_live:
            self._started(task, change)
        elif was_live and isinstance(change.event, Exited):
            task.meter.totals.oom_kills += change.event.result.oom_killed
            self._stopped(task)
        if change.phase is Phase.DEAD:
            self._stopped(task)
            task.finished = True
            self._finished.append(self._tasks.pop(key))

    def _new_task(self, change: TaskChange) -> _Task:
        alloc, name = change.alloc, change.task.name
        parent_id = (alloc.job.parent_id if alloc.job else "") or ""
        source = Source(
            "task", alloc.namespace, alloc.job_id, parent_id, alloc.task_group, name, alloc.id
        )
        return _Task(source, Meter(self._clock.monotonic(), self._core_mhz, *_reserved(change)))

    def _started(self, task: _Task, change: TaskChange) -> None:
        task.meter.advance(self._clock.monotonic())
        task.counters, task.stats = CgroupCounters.find(change.cgroups()), change.stats
        task.polled_s = float("-inf")
        if isinstance(change.event, Launched):
            task.meter.reset(0)
        else:
            # Its counter includes the time before this agent started.
            task.meter.reset(task.counters.cpu_ns() if task.counters else None)
        self._new[task] = self._clock.monotonic()
        self._task_started.set()

    def _stopped(self, task: _Task) -> None:
        task.meter.advance(
            self._clock.monotonic(), task.counters.cpu_ns() if task.counters else None
        )
        task.meter.reset(None)
        task.counters = task.stats = None
        self._new.pop(task, None)

    async def _measure_new_tasks(self) -> NoReturn:
        while True:
            await self._task_started.wait()
            await asyncio.sleep(NEW_TASK_STEP_S)
            async with self._sampling:
                with self._surviving_errors():
                    await self._measure(list(self._new))
            if any(task.meter.exceeds_memory for task in self._new):
                self._has_use.set()
            since_s = self._clock.monotonic() - FINE_STEP_S
            self._new = {task: at_s for task, at_s in self._new.items() if at_s > since_s}
            if not self._new:
                self._task_started.clear()

    async def _sample_periodically(self) -> NoReturn:
        while True:
            for _ in range(SAMPLES_PER_WRITE):
                # Aligned to the wall clock, so that each sample covers exactly one interval.
                await asyncio.sleep(FINE_STEP_S - self._clock.now_ns() / 1e9 % FINE_STEP_S)
                await self._sample()
                if not self._sample_failed:
                    self._has_step_ended = True
                    self._has_use.set()
            await self._write()

    async def _sample(self) -> None:
        async with self._sampling:
            if self._clock.monotonic() - self._sampled_s >= MIN_SAMPLE_S:
                with self._surviving_errors():
                    self._close_interval(*await self._measure(list(self._tasks.values())))

    @contextlib.contextmanager
    def _surviving_errors(self) -> Iterator[None]:
        """Skip a failed sample, such as when file descriptors run out. The next one covers its time."""
        try:
            yield
        except Exception:
            if not self._sample_failed:
                log.exception("failed to sample usage")
            self._sample_failed = True
        else:
            self._sample_failed = False

    async def _measure(self, tasks: list[_Task]) -> tuple[Reading, float]:
        """Bring the meters of these tasks up to date. Return the host's reading and its time."""
        polled = [task for task in tasks if task.counters is None and task.stats is not None]
        if polled:
            await self._poll_drivers(polled)
        counters = [task.counters for task in tasks]
        host, readings = await self._run_blocking(
            lambda: (self._read_host(), [counter and counter.read() for counter in counters])
        )
        now_s = self._clock.monotonic()
        for task, read_from, reading in zip(tasks, counters, readings, strict=True):
            if task.counters is not read_from or task.finished:
                # It exited or restarted during the read, which updated its meter.
                continue
            if reading is None:
                task.meter.advance(now_s)
            else:
                task.meter.memory_kib = reading.memory_bytes // KIB
                task.meter.advance(now_s, reading.cpu_ns)
        return host, now_s

    async def _poll_drivers(self, tasks: list[_Task]) -> None:
        due = sorted(tasks, key=lambda task: task.polled_s)[:DRIVER_CALLS_PER_SAMPLE]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DRIVER_TIMEOUT_S), asyncio.TaskGroup() as calls:
                for task in due:
                    task.polled_s = self._clock.monotonic()
                    calls.create_task(self._poll(task), name=f"usage {task.source.alloc_id}")

    async def _poll(self, task: _Task) -> None:
        try:
            sample = await task.stats() if task.stats else None
        except NomadError as error:
            log.debug("failed to measure task", alloc_id=task.source.alloc_id, error=error.message)
            return
        except Exception:
            log.exception("failed to measure task", alloc_id=task.source.alloc_id)
            return
        if sample is not None and (used := sample.resource_usage) and task.stats is not None:
            task.meter.cpu_mhz = used.cpu_stats.total_ticks if used.cpu_stats else 0.0
            task.meter.memory_kib = used.memory_stats.held // KIB if used.memory_stats else 0

    def _close_interval(self, host: Reading, now_s: float) -> None:
        """Queue what all meters have accumulated since the last sample."""
        self._host.memory_kib = host.memory_bytes // KIB
        self._host.advance(now_s, host.cpu_ns)
        tasks, self._finished = [*self._finished, *self._tasks.values()], []
        totals = [task.meter.take() for task in tasks]
        host_totals = self._host.take()
        self._step_ms += host_totals.task_ms
        self._step_host_cpu += host_totals.cpu
        self._step_tasks_cpu += sum(task_totals.cpu for task_totals in totals)
        points: list[tuple[Source, Totals]] = [
            (NODE, node_totals(host_totals, totals)),
            *((task.source, task_totals) for task, task_totals in zip(tasks, totals, strict=True)),
            *self.traffic.take(),
        ]
        middle_s = self._clock.now_ns() / 1e9 - (now_s - self._sampled_s) / 2
        self._unwritten.append((int(middle_s // FINE_STEP_S) * FINE_STEP_S, points))
        self._sampled_s = now_s

    async def _write(self) -> None:
        samples, self._unwritten = self._unwritten, []
        if not samples or self._store is None:
            return
        try:
            await self._run_blocking(self._store.append, samples, self._clock.now_ns() // 10**9)
        except OSError as error:
            if not self._write_failed:
                log.error("failed to write usage history; dropping samples", error=str(error))
            self._write_failed = True
        else:
            self._write_failed = False


def _reserved(change: TaskChange) -> tuple[int, int]:
    """Return the task's MHz and MiB."""
    resources = task_env.task_resources(change.alloc, change.task.name)
    return (resources.cpu.cpu_shares, resources.memory.memory_mb) if resources else (0, 0)
