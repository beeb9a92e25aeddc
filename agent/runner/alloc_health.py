"""Watch an allocation until its health is determined, and store the result. The rules are in health.py."""

from collections.abc import Callable
from typing import Protocol

from nomadpy.agent.hooks.base import Handover
from nomadpy.agent.runner import events, health
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.task_runner import TaskRunner
from nomadpy.agent.state.local_state import AllocRecord
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocDeploymentStatus,
    TaskEvent,
    TaskState,
)
from nomadpy.models.allocations.download_status import fetch_began
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.notifier import ChangeNotifier, wait_at_most

log = logs.get(__name__)


class Watched(Protocol):
    """The part of AllocRunner that AllocHealth uses."""

    alloc: Allocation
    tasks: dict[str, TaskRunner]
    handover: Handover

    @property
    def group(self) -> TaskGroup:
        """The task group that it runs."""

    def definitions(self) -> list[Task]:
        """Return the current task definitions."""

    def states(self) -> dict[str, TaskState]:
        """Every task's state."""

    def note_running(self, event: TaskEvent) -> None:
        """Add an event to each running task."""


class AllocHealth:
    """The health of one allocation. `status` is None until it is decided for the current deployment."""

    def __init__(
        self,
        context: RunnerContext,
        runner: Watched,
        record: AllocRecord,
        pulse: ChangeNotifier,
        *,
        ending: Callable[[], bool],
    ) -> None:
        """pulse: fires on each change to the allocation. ending: whether it is stopping."""
        self.status = record.health
        self._context = context
        self._runner = runner
        self._changes = pulse
        self._ending = ending
        self._log = log.bind(alloc_id=record.alloc.id)

    async def watch(self) -> None:
        """Evaluate the allocation's health for each deployment that it joins."""
        while True:
            upcoming = self._changes.upcoming
            rule = None if self._ending() else self._rule()
            if rule is None:
                await upcoming.wait()
            else:
                await self._evaluate(rule, self._runner.alloc.deployment_id)

    async def _evaluate(self, rule: health.HealthRule, deployment_id: str) -> None:
        clock = self._context.clock
        watch = health.HealthWatch(rule, self._runner.definitions(), clock.monotonic())
        while self._runner.alloc.deployment_id == deployment_id and not self._ending():
            upcoming = self._changes.upcoming
            check = self._failing_check() if rule.checks else ""
            states = self._runner.states()
            fetching = any(runner.is_fetching for runner in self._runner.tasks.values())
            finding = watch.observe(
                states,
                clock.monotonic(),
                check=check or self._unfinished_resize(),
                fetching=fetching
                or self._runner.handover.in_progress
                or fetch_began(states)[0] > 0,
                exhausted=self._exhausted_check() if check and deployment_id else "",
            )
            if finding.healthy is not None:
                await self._decide(finding.healthy, finding.reason)
                return
            await wait_at_most(upcoming, finding.wait_s)

    def _failing_check(self) -> str:
        """Names a check that has not passed; "" when all have."""
        if name := self._context.unhealthy_check(self._runner.alloc):
            return f"Check {name} of a service"
        for runner in self._runner.tasks.values():
            if reason := runner.failing_check:
                return f'Health check of task "{runner.name}" ({reason})'
        return ""

    def _unfinished_resize(self) -> str:
        for runner in self._runner.tasks.values():
            if reason := runner.unfinished_resize:
                return f'Resize of task "{runner.name}" ({reason})'
        return ""

    def _exhausted_check(self) -> str:
        if name := self._context.exhausted_check(self._runner.alloc):
            return f"Check {name} of a service"
        for runner in self._runner.tasks.values():
            if runner.is_unhealthy:
                return f'Health check of task "{runner.name}" ({runner.failing_check})'
        return ""

    async def judge_end(self) -> None:
        """Mark an allocation with undetermined health as unhealthy if it stopped with a failed task."""
        failed = [name for name, state in self._runner.states().items() if state.failed]
        if failed and self._rule() is not None:
            await self._decide(False, f"Unhealthy because of failed task {failed[0]}")

    def _rule(self) -> health.HealthRule | None:
        return None if self.status else health.rule_for(self._runner.alloc, self._runner.group)

    async def _decide(self, healthy: bool, reason: str) -> None:
        known = self._runner.alloc.deployment_status
        self.status = AllocDeploymentStatus(
            healthy=healthy,
            timestamp=gotime.from_ns(self._context.clock.now_ns()),
            canary=known.canary if known is not None else False,
        )
        self._log.info("allocation health determined", healthy=healthy, reason=reason)
        if not healthy:
            now_ns = self._context.clock.now_ns()
            self._runner.note_running(events.unhealthy(now_ns, reason))
        try:
            await self._context.state.put_health(self._runner.alloc.id, self.status)
        except OSError as cause:
            # A full disk must not stop a task. Health is reevaluated after an agent restart.
            self._log.error("failed to store allocation health", error=str(cause))
        self._changes.beat()
