"""Decide whether an allocation is healthy for its deployment or migration. Pure.

It is healthy once every long-running task has run for min_healthy_time without restarting, setup tasks have
succeeded, and, if the job requires it, service and image checks have passed for the same period. It is unhealthy if
a task fails, a check that fails deployments uses up its retries, a Compose service's update keeps crashing, or the
deadline passes first. The decision is final.
"""

from collections.abc import Mapping, Sequence

import msgspec

from nomadpy.agent.runner import lifecycle
from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations.allocation import Allocation, AllocDeploymentStatus, TaskState
from nomadpy.models.allocations.health_events import OUT_OF_RETRIES
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.units import SECOND

_COMPOSE_RESTARTS = 5


class HealthRule(msgspec.Struct, frozen=True, kw_only=True):
    """The minimum healthy time and the deadline, both from when watching starts. checks: whether checks must pass too."""

    min_healthy_ns: int
    deadline_ns: int
    checks: bool = False
    max_restarts: int = 0
    """How many restarts of a task make it unhealthy, or 0 for no limit."""


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """healthy: None if undecided, in which case check again after wait_s or when a task state changes."""

    healthy: bool | None = None
    reason: str = ""
    wait_s: float = 0.0


def rule_for(alloc: Allocation, group: TaskGroup) -> HealthRule | None:
    """Return the allocation's health rule, or None if nothing depends on its health.

    A deployment uses the group's `update` block. Otherwise, a service uses its `migrate` block, for drains.
    """
    job = alloc.job
    if job is None or job.type in ("batch", "sysbatch") or is_decided(alloc.deployment_status):
        return None
    if alloc.deployment_id and group.update is not None:
        mode = group.update.health_check
        rule = HealthRule(
            min_healthy_ns=group.update.min_healthy_time,
            deadline_ns=group.update.healthy_deadline,
            checks=mode == "checks",
            max_restarts=0 if group.update.progress_deadline else _restart_limit(alloc),
        )
    elif not alloc.deployment_id and group.migrate is not None and job.type == "service":
        mode = group.migrate.health_check
        rule = HealthRule(
            min_healthy_ns=group.migrate.min_healthy_time,
            deadline_ns=group.migrate.healthy_deadline,
            checks=mode == "checks",
        )
    else:
        return None
    return None if mode == "manual" or rule.deadline_ns <= 0 else rule


def _restart_limit(alloc: Allocation) -> int:
    """With `restart: always` a task never fails, so a fail-fast update from `up` counts its crashes.

    A first deployment has no limit, because many services exit until their database has initialized.
    """
    meta = (alloc.job.meta if alloc.job else None) or {}
    is_canary = alloc.deployment_status is not None and alloc.deployment_status.canary
    is_imported = is_converted(meta)
    return _COMPOSE_RESTARTS if is_imported and (is_canary or alloc.previous_allocation) else 0


def is_decided(status: AllocDeploymentStatus | None) -> bool:
    """Whether health is known; a canary has a status before it has health."""
    return status is not None and status.healthy is not None


class HealthWatch:
    """Determines health from the states it is given. Times are monotonic seconds."""

    def __init__(self, rule: HealthRule, tasks: Sequence[Task], now_s: float) -> None:
        self._rule = rule
        self._tasks = [t for t in tasks if lifecycle.hook(t) != "poststop"]
        self._deadline_s = now_s + rule.deadline_ns / SECOND
        self._good_since: float | None = None
        self._runs: dict[str, str] = {}
        self._earlier_restarts: dict[str, int] = {}
        self._fetching_since: float | None = None

    def observe(
        self,
        states: Mapping[str, TaskState],
        now_s: float,
        *,
        check: str = "",
        fetching: bool = False,
        exhausted: str = "",
    ) -> Finding:
        """Evaluate the current task states. check: names a check that has not passed, or "".

        fetching: whether a task is waiting for a download such as its image, which does not count against the deadline.
        exhausted: names a check that has used up its retries.
        """
        if self._fetching_since is not None:
            self._deadline_s += now_s - self._fetching_since
        self._fetching_since = now_s if fetching else None
        failed = [t.name for t in self._tasks if states[t.name].failed]
        if failed:
            return Finding(healthy=False, reason=f"Unhealthy because of failed task {failed[0]}")
        if exhausted:
            return Finding(healthy=False, reason=f"{exhausted} {OUT_OF_RETRIES}")
        for name, state in states.items():
            restarts = state.restarts - self._earlier_restarts.setdefault(name, state.restarts)
            if 0 < self._rule.max_restarts <= restarts:
                return Finding(healthy=False, reason=f"Task {name} restarted {restarts} times")
        # A restart changes started_at, which resets the healthy time.
        runs = {t.name: states[t.name].started_at for t in self._tasks}
        running = all(self._is_healthy(t, states[t.name]) for t in self._tasks)
        if not running or check:
            self._good_since = None
        elif self._good_since is None or runs != self._runs:
            self._good_since = now_s
        self._runs = runs
        if self._good_since is not None:
            good_at = self._good_since + self._rule.min_healthy_ns / SECOND
            if now_s >= good_at:
                return Finding(healthy=True)
            if good_at <= self._deadline_s:
                return Finding(wait_s=good_at - now_s)
        if now_s >= self._deadline_s:
            if running and check:
                reason = f"{check} not passing by healthy_deadline of "
                return Finding(
                    healthy=False, reason=reason + format_duration(self._rule.deadline_ns)
                )
            return Finding(
                healthy=False,
                reason=f"Task not running for min_healthy_time of {format_duration(self._rule.min_healthy_ns)}"
                f" by healthy_deadline of {format_duration(self._rule.deadline_ns)}",
            )
        return Finding(wait_s=self._deadline_s - now_s)

    @staticmethod
    def _is_healthy(task: Task, state: TaskState) -> bool:
        if state.state == lifecycle.RUNNING:
            return True
        is_short_lived = lifecycle.hook(task) in (
            "prestart",
            "poststart",
        ) and not lifecycle.is_sidecar(task)
        return is_short_lived and state.state == lifecycle.DEAD and not state.failed
