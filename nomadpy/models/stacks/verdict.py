"""Decide from a job's health whether deploying it succeeded. Pure: times are inputs."""

from collections.abc import Sequence
from typing import Literal

from nomadpy.models.allocations.allocation import Allocation, AllocationListStub
from nomadpy.models.allocations.task_failure import last_failure
from nomadpy.models.jobs import health as states
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.scheduling.precedence import AWAITS_RUNS, PATIENCE_S
from nomadpy.runtime.units import SECOND

RECOVERY_S = 90
"""How long a job gets to recover. After a crash, the servers list it as failing for a minute."""
SETTLE_S = 3
"""How long a new task without a deployment is watched, so that one that crashes on startup is reported."""
MAX_RESTARTS = 5
"""How many attempts a new instance gets to start. Until the rollout ends, what it depends on may be starting too."""
MAX_CRASHES = 3
"""How many crashes of one instance fail a release after its rollout."""
VOLUME_CHOICE_S = 10
"""How long a task gets to notice that its volume's conflict has just been resolved."""
REPORT_TIMEOUT_S = 30
"""How long the servers get to learn about an exit that the task's node already knows about."""
_CRASH_LOOP_S = 60

Verdict = Literal["works", "warn", "wait", "fails"]


class HealthWatch:
    """Follows one job after its rollout. since_index: when this deployment registered it."""

    def __init__(self, since_index: int, first_restarts: dict[str, int] | None = None) -> None:
        """first_restarts: by allocation. It defaults to the counts at the first observation."""
        self._since_index = since_index
        self._first_restarts = first_restarts or {}

    def observe(
        self, health: JobHealth, allocs: Sequence[Allocation | AllocationListStub], elapsed_s: float
    ) -> Verdict:
        """Return the verdict so far. `warn` is a problem that the job's own tasks do not cause."""
        crashes = max(map(self._new_restarts, allocs), default=0)
        is_on_probation = elapsed_s < _probation_s(allocs, self._since_index)
        if health.has_healthy_tasks:
            return "wait" if is_on_probation else "works"
        if health.state in (states.SUCCEEDED, states.STOPPED):
            return "works"
        if AWAITS_RUNS in health.reason and elapsed_s < PATIENCE_S:
            return "wait"
        # A job whose hosts have all just stopped responding is only degraded, although nothing serves it.
        is_down = health.desired > 0 and health.running == 0
        if health.state == states.DEGRADED and not (health.task or is_down):
            return "wait" if is_on_probation else "warn"
        if health.state == states.FAILED or crashes >= MAX_CRASHES:
            return "fails"
        return "wait" if elapsed_s < RECOVERY_S else "fails"

    def _new_restarts(self, alloc: Allocation | AllocationListStub) -> int:
        restarts = restarts_of(alloc)
        return restarts - self._first_restarts.setdefault(alloc.id, restarts)


def restarts_of(alloc: Allocation | AllocationListStub) -> int:
    """Return the most restarts of any of an allocation's tasks."""
    return max((task.restarts for task in (alloc.task_states or {}).values()), default=0)


def describe_health(job_id: str, health: JobHealth) -> str:
    """Return a sentence, without a period."""
    verb = "has" if health.state == states.FAILED else "is"
    return f'Job "{job_id}" {verb} {health.state}: {health.reason}'.removesuffix(": ")


def _probation_s(allocs: Sequence[Allocation | AllocationListStub], since_index: int) -> float:
    """Return how long to watch the replacement for a crash loop: longer than its predecessor used to last."""
    updated = [alloc.modify_time for alloc in allocs if alloc.modify_index >= since_index]
    if not updated:
        return 0
    lifetimes_s = [0.0]
    for alloc in (
        alloc for alloc in allocs if alloc.create_index < since_index <= alloc.modify_index
    ):
        for task in (alloc.task_states or {}).values():
            failure = last_failure(task)
            if failure and failure.time_ns > min(updated) - 2 * _CRASH_LOOP_S * SECOND:
                starts = (event.time for event in task.events or () if event.type == "Started")
                started_ns = max((time for time in starts if time <= failure.time_ns), default=0)
                lifetimes_s.append((failure.time_ns - started_ns) / SECOND)
    longest_s = max(lifetime_s for lifetime_s in lifetimes_s if lifetime_s < _CRASH_LOOP_S)
    return min(1.5 * longest_s, _CRASH_LOOP_S)
