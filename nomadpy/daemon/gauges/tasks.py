"""Measure the resource usage of each running task when /v1/metrics is scraped.

Drivers are queried on demand, at most once per MAX_AGE_S. The `nomad.client.allocs.*` gauges
are labeled by job, group, task and allocation. PARALLEL tasks are measured at a time, within
LIMIT_S overall; a task that times out reports its previous values.
"""

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING

from nomadpy.daemon.gauges.jobs import labels_of_child
from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.stats import CpuStats, MemoryStats, ResourceUsage
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.metrics import Registry, prometheus_name

if TYPE_CHECKING:
    from nomadpy.agent.agent import Agent
    from nomadpy.agent.runner.task_runner import TaskRunner

MAX_AGE_S = 1.0
PARALLEL = 16
LIMIT_S = 5.0
MIB = 1024 * 1024

TaskKey = tuple[str, str]
"""An allocation's ID and a task's name."""

_LIFECYCLE_COUNTERS = ("running", "restart", "complete", "failed", "oom_killed")
_RESERVED = ("cpu.allocated", "memory.allocated", "memory.max_allocated")
_CPU = {
    "total_percent": "percent",
    "total_ticks": "total_ticks",
    "system": "system_mode",
    "user": "user_mode",
    "throttled_time": "throttled_time",
    "throttled_periods": "throttled_periods",
}
"""Gauges and the fields of CpuStats."""
_MEMORY = {
    "rss": "RSS",
    "cache": "Cache",
    "swap": "Swap",
    "mapped_file": "Mapped File",
    "max_usage": "Max Usage",
    "kernel_usage": "Kernel Usage",
    "kernel_max_usage": "Kernel Max Usage",
}
"""Maps gauges, which are fields of MemoryStats, to their names in `measured`."""
_NAMES = (
    *_LIFECYCLE_COUNTERS,
    *_RESERVED,
    *(f"cpu.{name}" for name in _CPU),
    *(f"memory.{name}" for name in _MEMORY),
    "memory.usage",
    "cpu.total_ticks_count",
)
_TOTALS = (*_LIFECYCLE_COUNTERS, "cpu.total_ticks_count")


class TaskGauges:
    """Gauges for the node's tasks. `refresh` measures them, and `collect` reports them."""

    def __init__(
        self, agent: Agent, registry: Registry, clock: Clock, meta_keys: Collection[str] | None
    ) -> None:
        """`meta_keys` lists the task metadata keys that become labels. Empty means all, and None
        means none.
        """
        self._agent = agent
        self._table = registry.table(
            *(f"nomad.client.allocs.{name}" for name in _NAMES),
            totals=(f"nomad.client.allocs.{name}" for name in _TOTALS),
        )
        self._clock = clock
        self._meta_keys = meta_keys
        self._lock = asyncio.Lock()
        self._measured_s: float | None = None
        self._usage: dict[TaskKey, ResourceUsage] = {}
        self._past: dict[TaskKey, PastEvents] = {}

    async def refresh(self) -> None:
        """Measure the running tasks, unless that was done within MAX_AGE_S."""
        async with self._lock:
            now_s = self._clock.monotonic()
            if self._measured_s is not None and now_s - self._measured_s < MAX_AGE_S:
                return
            running = {
                (alloc_id, name): task
                for alloc_id, runner in self._agent.sync.runners.items()
                for name, task in runner.tasks.items()
                if task.is_running
            }
            self._usage = {key: usage for key, usage in self._usage.items() if key in running}
            slots = asyncio.Semaphore(PARALLEL)

            async def measure(key: TaskKey, task: TaskRunner) -> None:
                async with slots:
                    try:
                        sample = await task.stats()
                    except NomadError:
                        return
                    if sample is not None and sample.resource_usage is not None:
                        self._usage[key] = sample.resource_usage
                        mhz = (sample.resource_usage.cpu_stats or CpuStats()).total_ticks
                        self._past.setdefault(key, PastEvents()).used(mhz, self._clock.monotonic())

            try:
                async with asyncio.timeout(LIMIT_S), asyncio.TaskGroup() as tasks:
                    for key, task in running.items():
                        tasks.create_task(measure(key, task), name=f"measure {key[1]}")
            except TimeoutError:
                pass
            self._measured_s = self._clock.monotonic()

    def collect(self, _registry: Registry) -> None:
        """Set the gauges of all tasks that the agent holds."""
        held = set()
        for alloc_id, runner in self._agent.sync.runners.items():
            for name, state in runner.states().items():
                key = (alloc_id, name)
                held.add(key)
                past = self._past.setdefault(key, PastEvents())
                past.look(state)
                runs = state.state == "running"
                values = [
                    *_lifetime_totals(state, past),
                    *(_reserved(runner.alloc, name) if runs else [None] * len(_RESERVED)),
                    *_used(self._usage.get(key) if runs else None),
                    past.ticks,
                ]
                self._table.put(key, self._labels(runner.alloc, name), values)
        self._table.keep(held)
        for key in [key for key in self._past if key not in held]:
            del self._past[key]

    def _labels(self, alloc: Allocation, task: str) -> dict[str, str]:
        job = alloc.job
        name = job.name if job is not None else alloc.job_id
        return {
            **self._meta(alloc, task),
            "job": name,
            "task_group": alloc.task_group,
            "alloc_id": alloc.id,
            "task": task,
            "namespace": alloc.namespace,
            **labels_of_child(name),
        }

    def _meta(self, alloc: Allocation, task: str) -> dict[str, str]:
        job = alloc.job
        if self._meta_keys is None or job is None:
            return {}
        meta = dict(job.meta or {})
        if group := find_group(job, alloc.task_group):
            meta.update(group.meta or {})
            for candidate in group.tasks or ():
                if candidate.name == task:
                    meta.update(candidate.meta or {})
        # Keys that differ only in these characters would produce duplicate labels, and Prometheus would
        # reject the scrape.
        return {
            prometheus_name(key): value
            for key, value in meta.items()
            if not self._meta_keys or key in self._meta_keys
        }


class PastEvents:
    """Cumulative counters for a task, whose state keeps only recent events.

    `starts` counts starts, `kills` counts OOM kills, and `ticks` is the CPU used since the
    first measurement, in MHz-seconds.
    """

    def __init__(self) -> None:
        self.starts = 0
        self.kills = 0
        self.ticks = 0.0
        self._seen_ns = 0
        self._measured_s: float | None = None

    def used(self, mhz: float, now_s: float) -> None:
        """Add the CPU usage since the previous measurement."""
        if self._measured_s is not None:
            self.ticks += mhz * (now_s - self._measured_s)
        self._measured_s = now_s

    def look(self, state: TaskState) -> None:
        """Count the events since the last call."""
        events = [event for event in state.events or () if event.time > self._seen_ns]
        for event in events:
            self.starts += event.type == "Started"
            self.kills += (event.details or {}).get("oom_killed") == "true"
            self._seen_ns = max(self._seen_ns, event.time)


def _lifetime_totals(state: TaskState, past: PastEvents) -> list[float | None]:
    """Return totals since the task arrived. They start at 0, because Prometheus sees no increase in a new series."""
    dead = state.state == "dead"
    return [
        past.starts,
        state.restarts,
        int(dead and not state.failed),
        int(dead and state.failed),
        past.kills,
    ]


def _reserved(alloc: Allocation, task: str) -> list[float | None]:
    resources = alloc.allocated_resources
    allocated = (resources.tasks or {}).get(task) if resources is not None else None
    if allocated is None:
        return [None] * len(_RESERVED)
    max_mb = allocated.memory.memory_max_mb
    return [
        allocated.cpu.cpu_shares,
        allocated.memory.memory_mb * MIB,
        max_mb * MIB if max_mb else None,
    ]


def _used(usage: ResourceUsage | None) -> list[float | None]:
    if usage is None:
        return [None] * (len(_CPU) + len(_MEMORY) + 1)
    cpu, memory = usage.cpu_stats or CpuStats(), usage.memory_stats or MemoryStats()
    measured = memory.measured or ()
    parts = [
        getattr(memory, field) if getattr(memory, field) or called in measured else None
        for field, called in _MEMORY.items()
    ]
    # Drivers without a cgroup report the RSS of the task's processes, which is its usage.
    return [*(getattr(cpu, field) for field in _CPU.values()), *parts, memory.usage or memory.rss]
