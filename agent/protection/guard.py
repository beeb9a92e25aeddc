"""Measure the node's tasks, rank them for the kernel, and kill one before a shortage stalls the host.

The kernel acts only when it has no page cache left, which can take minutes of thrashing, and it knows nothing about growth or volumes.
"""

import asyncio
import contextlib
import math
import os
import signal
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.drivers.docker.host import oom_record
from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.protection import ranking
from nomadpy.agent.protection.disk import DiskWatch
from nomadpy.agent.protection.reservation import Reservation
from nomadpy.agent.protection.share import LOW_MB, available_mb
from nomadpy.agent.protection.throttling import ThrottleWatch, starved_share
from nomadpy.agent.resources.counters import CgroupCounters, throttling
from nomadpy.agent.runner.observers import TaskChange
from nomadpy.agent.runner.task_machine import LIVE
from nomadpy.agent.runner.task_messages import Launched
from nomadpy.models.allocations.task_failure import HOST_SHORTAGE, RAISE_MEM_LIMIT, RAISE_MEMORY
from nomadpy.models.cluster.alerts import MemoryFinding
from nomadpy.models.jobs.resizing import HARD_LIMIT, wants_resizing
from nomadpy.models.jobs.resources import AllocatedMemoryResources
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

REPORT_S = 600
"""How long a kill is reported, so that a repeating one is a single alert."""
_CALM_S, _ALERT_S, _PER_TASK_S = 5.0, 0.25, 0.02
_EXIT_S = 5.0
_MAX_FINDINGS = 50
_BORROWER_SCORE = 1000


@dataclass(kw_only=True, eq=False)
class _Task(ranking.Consumer):
    """is_ranked: the guard sets its score. oom_kills, rejected_forks: the kernel's counts. verdict: why the guard killed it."""

    cgroups: list[str]
    counters: CgroupCounters
    is_ranked: bool
    oom_kills: int
    rejected_forks: int
    applied_score: int = 0
    verdict: str = ""
    throttling: ThrottleWatch | None = None
    """None for batch work, which is expected to use all the CPU time that it may."""


class MemoryGuard:
    """A TaskObserver. Without a reservation, it only ranks Compose services and explains kills.

    scored_drivers: those for which the operator has set `oom_score_adj`.
    """

    def __init__(
        self, clock: Clock, reservation: Reservation | None, scored_drivers: Collection[str] = ()
    ) -> None:
        self._clock, self.reservation, self._scored_drivers = clock, reservation, scored_drivers
        self._tasks: dict[tuple[str, str], _Task] = {}
        self._incidents: dict[tuple[str, str, str], tuple[float, MemoryFinding]] = {}
        self._suspect: ranking.Consumer | None = None
        self._available_mb = available_mb()
        self._disk = DiskWatch()
        self._killed_s = float("-inf")

    @property
    def platform_mb(self) -> int:
        """The memory that is reserved now."""
        reservation = self.reservation
        return reservation.share.platform_mb if reservation and reservation.is_active else 0

    def task_changed(self, change: TaskChange) -> None:
        """See TaskObserver."""
        key = change.alloc.id, change.task.name
        if change.phase not in LIVE:
            self._tasks.pop(key, None)
        elif change.phase_before not in LIVE and (task := self._new_task(change)):
            self._tasks[key] = task
            if isinstance(change.event, Launched):
                task.trend.add(self._clock.monotonic(), 0)
        elif key in self._tasks and wants_resizing(change.task):
            self._tasks[key].reserved_mb, self._tasks[key].limit_mb = _size_mb(change)

    async def run(self, reserved_mb: Callable[[], int], changed: Callable[[], None]) -> None:
        """Check until canceled. changed: called when `platform_mb` changes."""
        while True:
            await asyncio.sleep(self._pause_s())
            before_mb = self.platform_mb
            await self.check(reserved_mb)
            if self.platform_mb != before_mb:
                changed()

    async def check(self, reserved_mb: Callable[[], int]) -> None:
        """Measure and act once. reserved_mb: returns what the node's allocations reserve."""
        try:
            if tasks := list(self._tasks.values()):
                await self._measure(tasks)
            if self.reservation and not self.reservation.is_active:
                now_s = self._clock.monotonic()
                await self.reservation.update(now_s, reserved_mb(), ranking.used_by(tasks))
            await self._relieve()
        except (OSError, RuntimeError) as error:  # The host is out of files or threads.
            log.warning("failed to check the tasks' memory", error=str(error))

    async def explain_exit(self, alloc_id: str, name: str, result: ExitResult) -> ExitResult:
        """See ExplainsExits."""
        task = self._tasks.get((alloc_id, name))
        if task is None:
            return result
        was_killed = not result.successful and bool(task.verdict or result.oom_killed)
        if not (was_killed or result.child_oom_killed):
            return result
        text = task.verdict or await self._record_kernel_kill(task) or result.limits_met
        text = text.replace(RAISE_MEMORY, RAISE_MEM_LIMIT) if task.is_compose else text
        return replace(result, oom_killed=was_killed, limits_met=text)

    def cgroups_of(self, namespace: str, job_ids: Collection[str]) -> list[tuple[str, list[str]]]:
        """Return the job ID and the cgroups of each running task of these jobs."""
        tasks = (task for task in self._tasks.values() if task.namespace == namespace)
        return [(task.job_id, task.cgroups) for task in tasks if task.job_id in job_ids]

    def findings(self) -> tuple[MemoryFinding, ...]:
        """Return the recent incidents, and the job that a shortage is about to kill."""
        since_s, tasks = self._clock.monotonic() - REPORT_S, list(self._tasks.values())
        recent = {key: found for key, (at_s, found) in self._incidents.items() if at_s > since_s}
        findings, reservation = list(recent.values()), self.reservation
        if tasks and reservation and ranking.is_tight(tasks, reservation.share, self._available_mb):
            task = self._suspect = ranking.choose_suspect(tasks, self._suspect)
            if ("out-of-memory", task.namespace, task.job_id) not in recent:
                message = (
                    f"The host is running out of memory: {ranking.describe_usage(task, tasks)}"
                )
                findings.append(_finding("memory-pressure", task, message, _shortage_fix(task)))
        reported = {
            (finding.namespace, finding.job_id) for finding in findings if "memory" in finding.kind
        }
        for task in tasks:
            if task.is_nearing_limit and (task.namespace, task.job_id) not in reported:
                message = f"Its memory keeps growing, and is at {task.trend.used_mb:.0f} of its limit of {task.limit_mb:.0f} MiB"
                advice = RAISE_MEM_LIMIT if task.is_compose else RAISE_MEMORY
                findings.append(
                    _finding("memory-pressure", task, message, f"Fix its leak, or {advice}.")
                )
        return tuple(findings)

    def _new_task(self, change: TaskChange) -> _Task | None:
        alloc, spec, directories = change.alloc, change.task, change.cgroups()
        resources = task_env.task_resources(alloc, spec.name)
        # A cgroup that the job chose can contain other processes.
        is_shared = any(spec.config.get(f"cgroup_v{n}_override") for n in (1, 2) if spec.config)
        if is_shared or not (
            alloc.job and resources and (counters := CgroupCounters.find(directories))
        ):
            return None
        config = spec.config or {}
        groups = [group for group in alloc.job.task_groups or () if group.name == alloc.task_group]
        score, is_compose = config.get("oom_score_adj"), is_converted(alloc.job.meta)
        has_default_score = score is None and spec.driver not in self._scored_drivers
        is_service = alloc.job.type in ("service", "system") and not alloc.job.parent_id
        reserved_mb, limit_mb = _size_mb(change)
        return _Task(
            namespace=alloc.namespace,
            job_id=alloc.job.parent_id or alloc.job_id,
            reserved_mb=reserved_mb,
            limit_mb=limit_mb,
            writes_volume=any(not mount.read_only for mount in spec.volume_mounts or ()),
            is_replicated=any(group.count > 1 for group in groups),
            is_compose=is_compose,
            cgroups=directories,
            counters=counters,
            is_ranked=(is_compose and score == _BORROWER_SCORE)
            or (has_default_score and self.reservation is not None),
            oom_kills=process.oom_kills(directories),
            rejected_forks=process.rejected_forks(directories),
            throttling=ThrottleWatch() if is_service else None,
        )

    def _pause_s(self) -> float:
        tasks = list(self._tasks.values())
        is_near = self.reservation is not None and (
            ranking.used_by(tasks) > 0.75 * self.reservation.share.tasks_mb
            or self._available_mb < 3 * LOW_MB
        )
        is_urgent = is_near and any(task.trend.growth_mb for task in tasks)
        return max(_ALERT_S if is_urgent else _CALM_S, len(tasks) * _PER_TASK_S)

    async def _measure(self, tasks: list[_Task]) -> None:
        now_s, by_cgroup = self._clock.monotonic(), {task.cgroups[0]: task for task in tasks}
        self._available_mb, busiest, readings = await asyncio.to_thread(
            lambda: (
                available_mb(),
                self._disk.busiest(now_s, list(by_cgroup)),
                [
                    (
                        t.counters.read(),
                        process.oom_kills(t.cgroups),
                        process.rejected_forks(t.cgroups),
                        throttling(t.cgroups) if t.throttling else None,
                        starved_share(t.cgroups) if t.throttling else None,
                    )
                    for t in tasks
                ],
            )
        )
        if busiest:
            message = f"It saturated the host's disk at {busiest[1]:.0f} MiB/s, which slows down every other service"
            fix = "If this is not a one-time job, reduce its I/O, or give it another disk or host."
            self._record("disk-saturated", by_cgroup[busiest[0]], message, fix)
        for task, values in zip(tasks, readings, strict=True):
            reading, oom_kills, rejected_forks, throttled, starved = values
            if starved and not (throttled and throttled[0]):
                message = (
                    f"It waited for a CPU for {starved:.0%} of a minute, because its host is busy"
                )
                fix = "Find the load with `nomadpy top`, then move work away or add a host."
                self._record("cpu-throttled", task, message, fix)
            if throttled:
                self._check_throttling(task, now_s, throttled[0])
            if oom_kills > task.oom_kills:  # A task can survive the loss of one process.
                task.oom_kills = oom_kills
                await self._record_kernel_kill(task)
            if rejected_forks > task.rejected_forks:
                task.rejected_forks = rejected_forks
                message = "It failed to start a process or thread, because it reached a limit on their number"
                self._record("process-limit", task, message, "Fix its leak, or raise pids_limit.")
            task.trend.add(self._clock.monotonic(), reading.memory_bytes / 2**20 if reading else 0)
            if task.is_ranked and task.score != task.applied_score:
                task.applied_score = task.score
                await asyncio.to_thread(_set_score, task.cgroups, task.applied_score)

    def _check_throttling(self, task: _Task, now_s: float, periods: int) -> None:
        if task.throttling and (share := task.throttling.throttled_share(now_s, periods)):
            message = f"It was throttled at its CPU limit for {share:.0%} of a minute, which slows down its responses"
            limit = "cpus" if task.is_compose else "cpu"
            self._record("cpu-throttled", task, message, f"Raise its {limit}, or add instances.")

    async def _relieve(self) -> None:
        tasks, now_s = [t for t in self._tasks.values() if not t.verdict], self._clock.monotonic()
        is_freeing = len(tasks) < len(self._tasks) and now_s - self._killed_s < _EXIT_S
        if is_freeing or not (self.reservation and self.reservation.is_active):
            return
        victim = ranking.choose_victim(tasks, self.reservation.share, self._available_mb)
        # An explicit score leaves the decision to the kernel.
        if isinstance(victim, _Task) and victim.is_ranked:
            victim.verdict, self._killed_s = self._record_shortage(victim), now_s
            log.warning("killing a task to free memory", job=victim.job_id, reason=victim.verdict)
            await asyncio.to_thread(_kill, victim.cgroups)

    async def _record_kernel_kill(self, task: _Task) -> str:
        """Return the explanation if the host was short, or "" if the task reached its own limit."""
        name = os.path.basename(task.cgroups[0])
        record = await asyncio.to_thread(oom_record, name)
        if record and name not in record.partition("oom_memcg=")[2].partition(",")[0]:
            return self._record_shortage(task)
        advice = RAISE_MEM_LIMIT if task.is_compose else RAISE_MEMORY
        message = "A process was killed at its task's memory limit"
        self._record("out-of-memory", task, message, f"Fix its leak, or {advice}.")
        return ""

    def _record_shortage(self, task: _Task) -> str:
        usage = ranking.describe_usage(task, list(self._tasks.values()))
        message = f"It was killed because {HOST_SHORTAGE}: {usage}"
        self._record("out-of-memory", task, message, _shortage_fix(task))
        return f"{HOST_SHORTAGE}: {usage}"

    def _record(self, kind: str, task: _Task, message: str, fix: str) -> None:
        self.report(_finding(kind, task, message, fix))

    def report(self, finding: MemoryFinding) -> None:
        """Have the leader raise an alert about a job for REPORT_S."""
        key = finding.kind, finding.namespace, finding.job_id
        self._incidents.pop(key, None)
        self._incidents[key] = self._clock.monotonic(), finding
        if len(self._incidents) > _MAX_FINDINGS:
            del self._incidents[next(iter(self._incidents))]


def _size_mb(change: TaskChange) -> tuple[int, float]:
    """Return the task's reservation, and its limit if that is set separately."""
    resources = task_env.task_resources(change.alloc, change.task.name)
    memory = resources.memory if resources else AllocatedMemoryResources()
    limits = (change.task.config or {}).get(HARD_LIMIT), memory.memory_max_mb
    limit_mb = max((mb for mb in limits if isinstance(mb, int) and mb > 0), default=math.inf)
    return memory.memory_mb, limit_mb


def _finding(kind: str, task: ranking.Consumer, message: str, fix: str) -> MemoryFinding:
    return MemoryFinding(
        kind=kind, namespace=task.namespace, job_id=task.job_id, message=message, fix=fix
    )


def _shortage_fix(task: ranking.Consumer) -> str:
    limit, reservation = (
        ("mem_limit", "mem_reservation") if task.is_compose else ("memory_max", "memory")
    )
    return f"Set {limit} on a service that leaks. If it needs the memory, raise its {reservation}, and add memory or a host."


def _set_score(cgroups: list[str], score: int) -> None:
    for pid in process.cgroup_pids(cgroups):
        with contextlib.suppress(OSError):  # It has exited, or the agent is not root.
            Path(f"/proc/{pid}/oom_score_adj").write_text(str(score), encoding="ascii")


def _kill(cgroups: list[str]) -> None:
    # A process in another PID namespace is listed as 0.
    for pid in filter(None, process.cgroup_pids(cgroups)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
