"""Run one allocation: start its tasks in order, report its status, and stop it.

The runner exists from the allocation's arrival until the servers remove it or it is garbage collected. `run`
returns when every task is permanently dead. Canceling `run` leaves the workloads running, and the next agent
process restores them from local state. See alloc_health.py for health and alloc_cleanup.py for cleanup.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine

from nomadpy.agent import task_env
from nomadpy.agent.fencing.lease import AllocLease, Renew
from nomadpy.agent.hooks.base import Handover, HookedAlloc, HookState, SetupError
from nomadpy.agent.hooks.executor import HookWalk
from nomadpy.agent.runner import events, lifecycle
from nomadpy.agent.runner import task_messages as messages
from nomadpy.agent.runner.alloc_cleanup import AllocCleanup
from nomadpy.agent.runner.alloc_health import AllocHealth
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.results import Outcome
from nomadpy.agent.runner.task_machine import Phase
from nomadpy.agent.runner.task_runner import TaskNotRunningError, TaskRunner
from nomadpy.agent.state.local_state import AllocRecord
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocNetworkStatus,
    TaskEvent,
    TaskState,
    is_of_run,
)
from nomadpy.models.allocations.sizes import is_shrinking
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.request_grace import request_grace_ns
from nomadpy.models.jobs.task import Task
from nomadpy.models.statuses import DESIRED_TERMINAL
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.errors import DefiniteError, NomadError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

_ATTEMPTS = 3
_HELD_BACK = (Phase.LEAVING, Phase.DRAINING)

Report = Callable[[Allocation], None]
"""Receives an allocation with only its ID and client-owned fields set."""

Predecessors = Callable[[Allocation], Awaitable[list[str]]]
"""Waits for the allocations that block an allocation to stop. Returns its local predecessors that keep running."""


class UnknownTaskError(DefiniteError):
    """The allocation has no such task. Nomad returns HTTP 500 for this."""

    code = "unknown-task-runner"


class AllocRunner:
    """Runs one allocation."""

    def __init__(
        self,
        context: RunnerContext,
        record: AllocRecord,
        *,
        report: Report,
        predecessors: Predecessors,
        renew_lease: Renew | None = None,
    ) -> None:
        """record: includes task records if an earlier agent process ran it. Raises LookupError if the job lacks the group."""
        self.alloc = record.alloc
        self.since_ns = record.since_ns
        self.restored = asyncio.Event()
        self.finished = asyncio.Event()
        self._context = context
        self._report = report
        self._predecessors = predecessors
        self._group = task_env.group_of(record.alloc)
        self._changes = ChangeNotifier()
        self._health = AllocHealth(
            context, self, record, self._changes, ending=lambda: self._end is not None
        )
        # Records of tasks that never started do not prove that the predecessors had stopped.
        self.resumed = self._may_begin = any(
            task.attempt or task.state.state != "pending" for task in record.tasks.values()
        )
        # What servers or users requested, and the resulting decision. Once set, the allocation stops.
        self._stop: messages.Kill | None = None
        self._end: messages.Kill | None = None
        self._destroying = False
        self.has_record = False  # after `destroy`: whether it is still stored
        self._broken = ""
        # Why the allocation was stopped as complete.
        self._completed = ""
        # None until a batch allocation's result is stored.
        self._outcome: Outcome | None = Outcome()
        if context.results is not None and is_of_run(record.alloc):
            self._outcome = context.results.saved(record)
        self.still_running: list[str] = []
        self.handover = Handover()
        self.updates = ChangeNotifier()
        self._lease = AllocLease(context, self, renew_lease)

        async def put(hook: str, state: bytes) -> None:
            await context.state.put_hook(record.alloc.id, "", hook, state)

        self._hooks: HookWalk[HookedAlloc] = HookWalk(
            context.hooks.allocs, self, record.alloc.id, record.hooks.get("", {}), put
        )
        self._log = log.bind(alloc_id=record.alloc.id)
        self.tasks: dict[str, TaskRunner] = {
            task.name: TaskRunner(
                context,
                record.alloc,
                task,
                record.tasks.get(task.name),
                self._changes.beat,
                shared=self._hooks,
                hook_states=record.hooks.get(task.name, {}),
                lease=self._lease,
            )
            for task in self._group.tasks or []
        }
        self._cleanup = AllocCleanup(
            context, record.alloc.id, list(self.tasks.values()), self._hooks
        )
        self._apply_desired_status()

    # -- status ------------------------------------------------------------------------------------

    @property
    def is_terminal(self) -> bool:
        """Whether every task is permanently dead."""
        return self.finished.is_set()

    @property
    def is_ending(self) -> bool:
        """Whether the allocation is stopping or has stopped, or only has its cleanup and its result left."""
        is_stopping = self._stop is not None or self._end is not None
        return is_stopping or self.is_terminal or self._all_tasks_dead(self.states())

    @property
    def stage(self) -> str:
        """The stage for node metrics: blocked (waiting for others to stop) | pending | running | terminal."""
        status, _ = lifecycle.client_status(self.states())
        if self._broken or status not in ("pending", "running"):
            return "terminal"
        if status == "pending" and self.restored.is_set() and not self._may_begin:
            return "blocked"
        return status

    @property
    def finished_ns(self) -> int:
        """The wall-clock time when the last task finished; 0 until then, or if no task ever finished."""
        if not self.is_terminal:
            return 0
        return max((gotime.to_ns(s.finished_at or "") for s in self.states().values()), default=0)

    @property
    def group(self) -> TaskGroup:
        """The task group that it runs."""
        return self._group

    def states(self) -> dict[str, TaskState]:
        """Every task's state."""
        return {name: runner.state for name, runner in self.tasks.items()}

    def client_update(self) -> Allocation:
        """The status to report to the servers."""
        states = self.states()
        status, description = lifecycle.client_status(states)
        is_storing = self._outcome is None and self._all_tasks_dead(states)
        if self._broken:
            status, description = "failed", self._broken
        elif is_storing:
            status, description = "running", "Storing outputs"
        elif self._completed and status == "complete":
            description = self._completed
        elif self._outcome and self._outcome.error:
            status, description = "failed", self._outcome.error
        elif self._outcome and self._outcome.rejection and status == "complete":
            status, description = "failed", self._outcome.rejection
        elif self.handover.disk_loss and status in ("pending", "running"):
            description = self.handover.disk_loss
        network = self._hooks.prepared.network
        # None keeps what an earlier agent process reported until this one has checked.
        unknown = None if self.resumed and not self._hooks.is_decided else AllocNetworkStatus()
        return Allocation(
            id=self.alloc.id,
            namespace=self.alloc.namespace,
            node_id=self.alloc.node_id,
            job_id=self.alloc.job_id,
            task_group=self.alloc.task_group,
            deployment_id=self.alloc.deployment_id,
            client_status=status,
            client_description=description,
            # If the node is lost now, tasks that are known to have succeeded would not run again.
            task_states=None if is_storing else states,
            result=self._outcome.result if self._outcome else None,
            deployment_status=self._health.status or self.alloc.deployment_status,
            network_status=network.status if network else unknown,
            alloc_modify_index=self.alloc.alloc_modify_index if self._has_shrunk() else 0,
        )

    def _has_shrunk(self) -> bool:
        """Whether the servers can release what the allocation keeps from its earlier size."""
        return is_shrinking(self.alloc) and not any(
            runner.unfinished_resize for runner in self.tasks.values()
        )

    def hook_state(self, name: str) -> HookState:
        """The saved state of one of the allocation's hooks."""
        return self._hooks.state_of(name)

    def task(self, name: str) -> TaskRunner:
        """The runner of a task. Raises UnknownTaskError."""
        runner = self.tasks.get(name)
        if runner is None:
            raise UnknownTaskError(f"Could not find task runner for task: {name}")
        return runner

    # -- commands ----------------------------------------------------------------------------------

    async def update(self, alloc: Allocation) -> None:
        """Apply changes from the servers: an in-place update, a new deployment, or a request to stop."""
        reconnected = self.alloc.client_status != "unknown" and alloc.client_status == "unknown"
        new_deployment = alloc.deployment_id != self.alloc.deployment_id
        self.alloc = alloc
        self._group = task_env.group_of(alloc)
        for task in self.definitions():
            self.tasks[task.name].update(alloc, task)
        if new_deployment:
            self._health.status = None
        await self._store(alloc, new_deployment=new_deployment)
        if reconnected:
            now_ns = self._context.clock.now_ns()
            self.note_running(events.reconnected(now_ns))
        self._apply_desired_status()
        self.updates.beat()
        self._changes.beat()

    async def _store(self, alloc: Allocation, *, new_deployment: bool) -> None:
        state = self._context.state
        try:
            if new_deployment:
                await state.put_health(alloc.id, None)
            await state.put_alloc(alloc, since_ns=self.since_ns)
        except OSError as cause:
            # Apply the update anyway. The next agent process finds the older version and fetches this one again.
            self._log.error("failed to store updated allocation", error=str(cause))

    def stop(self, reason: str = "", *, no_delay: bool = False) -> None:
        """Stop all tasks in order and run the poststop tasks. `finished` is set afterward."""
        if self._stop is None or (no_delay and not self._stop.no_delay):
            self._stop = messages.Kill(reason=reason, no_delay=no_delay)
            self._changes.beat()

    async def restart(self, task: str = "", *, all_tasks: bool = False) -> None:
        """Restart one task, all running ones, or all in the group's order, dead ones included.

        Raises UnknownTaskError, TaskNotRunningError.
        """
        if task:
            runner = self.task(task)
            if not runner.is_running:
                raise TaskNotRunningError("Task not running")
            runner.post(messages.Restart(reason="User requested task to restart", by_user=True))
            return
        if self.is_terminal or self._stop is not None:
            raise TaskNotRunningError("Task not running")
        if all_tasks:
            reason = "User requested all tasks to restart"
            for runner in self.tasks.values():
                runner.post(messages.Restart(reason=reason, revive=True, by_user=True))
            return
        for runner in self.tasks.values():
            if runner.is_running:
                reason = "User requested running tasks to restart"
                runner.post(messages.Restart(reason=reason, by_user=True))

    async def signal(self, signal: str, task: str = "") -> None:
        """Signal one task, or all running tasks. Raises UnknownTaskError, TaskNotRunningError, DriverError."""
        if task:
            await self.task(task).signal(signal)
            return
        running = [runner for runner in self.tasks.values() if runner.is_running]
        if not running:
            raise TaskNotRunningError("Task not running")
        for runner in running:
            await runner.signal(signal)

    async def destroy(self) -> bool:
        """Stop all tasks without delays or poststop tasks, then remove directories and stored state. Requires `run`.

        Returns False if a driver or hook failed to clean up. Its state is kept, so retry later.
        """
        self._destroying = True
        self.stop(no_delay=True)
        self._changes.beat()
        await self.finished.wait()
        await self._cleanup.clean_up()
        if not self._cleanup.is_undone:
            self._log.warning("allocation cleanup is incomplete; retrying")
            return False
        if self._context.before_removal is not None:
            await self._context.before_removal(self.alloc, self.since_ns)
        self.has_record = not await self._cleanup.remove()
        return True

    async def kill_now(self) -> None:
        """Stop the workloads and remove everything after `run` was canceled, when a dev agent exits."""
        await self._cleanup.kill_workloads(ended=self.is_terminal)
        self.has_record = not await self._cleanup.remove()

    # -- lifecycle ---------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the allocation to completion."""
        try:
            if self._all_tasks_dead(self.states()):
                self.restored.set()
                await self._cleanup.clean_up()
                await self._store_result()
            else:
                await self._run_lifecycle()
                await self._store_result()
                for runner in self.tasks.values():
                    await runner.clean_up()
                await self._hooks.stop()
                await self._health.judge_end()
        except Exception as cause:  # noqa: BLE001 - the allocation's life ends here; the agent's must not
            self._log.exception("unexpected error in allocation runner; stopping its tasks")
            self._broken = f"Internal client error: {cause!r}"
            await self._guarded(self._cleanup.kill_workloads(ended=self.is_terminal))
        finally:
            self.restored.set()
        self.finished.set()
        self._report(self.client_update())
        await self._guarded(self._cleanup.retry(until=lambda: self._destroying))

    async def _store_result(self) -> None:
        """Store a batch allocation's outputs, and only then report that it has finished."""
        results = self._context.results
        if results is None or self._outcome is not None:
            return

        async def collect() -> None:
            self._outcome = await results.collect(
                self.alloc, lambda: self._report(self.client_update())
            )
            self._changes.beat()

        async with asyncio.TaskGroup() as group:
            collecting = group.create_task(collect(), name=f"result {self.alloc.id}")
            await self._until(lambda: self._outcome is not None or self._destroying)
            collecting.cancel()
        if self._outcome is None:
            self._outcome = Outcome(error="The allocation was removed before its result was stored")
        self._report(self.client_update())

    async def _guarded(self, work: Coroutine[None, None, None]) -> None:
        try:
            await work
        except Exception:  # noqa: BLE001 - a driver's bug must end neither the agent nor other allocations
            self._log.exception("cleanup of terminal allocation may be incomplete")

    async def _run_lifecycle(self) -> None:
        async with asyncio.TaskGroup() as group:
            children = [
                group.create_task(runner.run(), name=f"task {runner.task_id}")
                for runner in self.tasks.values()
            ]
            duties = {
                "begin": self._begin(),
                "kill": self._kill_all(),
                "health": self._health.watch(),
                "lease": self._lease.run(),
            }
            children += [
                group.create_task(duty, name=f"{name} {self.alloc.id}")
                for name, duty in duties.items()
            ]
            await self._coordinate()
            for runner in self.tasks.values():
                # The last task to exit may not have been removed from its driver yet.
                await runner.until_idle()
            for child in children:
                child.cancel()

    async def _begin(self) -> None:
        """Wait for the allocations that this one replaces or that hold its resources, then let the tasks start."""
        for runner in self.tasks.values():
            await runner.restored.wait()
        self.restored.set()
        if not self.resumed:
            await self._wait_for_predecessors()
            await self._lease.wait()
        prepared = await self._prepare_hooks()
        self._may_begin = True
        self._changes.beat()
        if prepared:
            await self._hooks.run()

    async def _wait_for_predecessors(self) -> None:
        if self.alloc.previous_allocation:
            self.handover.in_progress = True
            self._changes.beat()
        self.still_running = await self._predecessors(self.alloc)
        if self.handover.in_progress:
            self.handover.in_progress = False
            self._changes.beat()

    async def _prepare_hooks(self) -> bool:
        """Run the allocation hooks. If they fail, running tasks continue, and new ones fail with the reason.

        Temporary errors, such as a full disk or a busy host, fail them only after _ATTEMPTS tries.
        """
        backoff = Backoff(self._context.entropy, first_s=1.0)
        attempt = 1
        while True:
            try:
                await self._hooks.prepare(undo=not self.resumed)
            except NomadError as cause:
                self._log.warning("failed to prepare allocation", error=cause.message)
                is_temporary = isinstance(cause, SetupError) and cause.recoverable
                should_retry = self.resumed or (is_temporary and attempt < _ATTEMPTS)
                if not should_retry or await self._stops_within(backoff.next_s()):
                    if is_temporary and not should_retry:
                        text = f"Failed to prepare the allocation in {attempt} attempts"
                        now_ns = self._context.clock.now_ns()
                        self._note(events.temporary(events.hook_message(now_ns, text)))
                    self._hooks.give_up(cause.message)
                    return False
                attempt += 1
            else:
                return True

    def look_again(self) -> None:
        """See HookedAlloc."""
        self._changes.beat()

    def say(self, message: str) -> None:
        """See HookedAlloc."""
        self._note(events.hook_message(self._context.clock.now_ns(), message))

    def _note(self, event: TaskEvent) -> None:
        for runner in self.tasks.values():
            runner.post(messages.Note(event=event))

    def complete(self, reason: str) -> None:
        """See HookedAlloc."""
        if self._stop is None:
            self._completed = reason
            self.stop(reason)

    def fail(self, reason: str) -> None:
        """See HookedAlloc."""
        if self._stop is None:
            self._stop = messages.Kill(reason=reason, no_delay=True, failed=True)
            self._changes.beat()

    def fence(self, reason: str) -> None:
        """Stop all tasks without delays or poststop tasks. Unfinished batch work fails instead of counting as complete."""
        is_batch = self.alloc.job is not None and self.alloc.job.type in ("batch", "sysbatch")
        failed = self._stop.failed if self._stop else is_batch
        self._completed = reason
        self._stop = messages.Kill(reason=reason, no_delay=True, failed=failed)
        self._changes.beat()

    async def _coordinate(self) -> None:
        """React to every change of a task until all are dead."""
        while True:
            upcoming = self._changes.upcoming
            states = self.states()
            are_dead = self._all_tasks_dead(states)
            if not are_dead or self._outcome is not None:
                self._report(self.client_update())
            if are_dead:
                return
            self._decide_end(states)
            self._start_due_tasks(states)
            await upcoming.wait()

    def _decide_end(self, states: dict[str, TaskState]) -> None:
        if self._end is None:
            cause = lifecycle.kill_cause(self.definitions(), states)
            if self._stop is not None:
                self._end = self._stop
            elif cause is not None:
                self._report_reason(cause)
                self._end = messages.Kill()
            if self._end is not None:
                # Wake _kill_all, which may have already checked.
                self._changes.beat()
        elif self._stop is not None and self._stop.no_delay and not self._end.no_delay:
            self._end = self._stop
            for runner in self.tasks.values():
                if runner.machine.phase in _HELD_BACK:
                    runner.post(self._end)

    def _start_due_tasks(self, states: dict[str, TaskState]) -> None:
        """Start the tasks that are due. Once the allocation is stopping, only poststop tasks start."""
        if not self._may_begin and self._end is None:
            return
        allowed = lifecycle.may_start(self.definitions(), states)
        has_run = any(runner.machine.record.attempt for runner in self.tasks.values())
        for task in self.definitions():
            runner = self.tasks[task.name]
            if lifecycle.hook(task) == "poststop":
                if self._destroying or self._completed or (self._end is not None and not has_run):
                    if not runner.machine.ending:
                        runner.post(messages.Kill(no_delay=True))
                    continue
            elif self._end is not None:
                continue
            if task.name in allowed and runner.machine.phase is Phase.WAITING:
                runner.post(messages.Allowed())

    async def _kill_all(self) -> None:
        """Once the allocation is stopping, kill the tasks in waves, after the hooks and the drain."""
        await self._until(lambda: self._end is not None)
        await self._hooks.before_stop()
        if self._stop is not None:
            await self._drain()
        for wave in lifecycle.kill_waves(self.definitions()):
            assert self._end is not None
            runners = [self.tasks[name] for name in wave]
            for runner in runners:
                runner.post(self._end)
            await self._until(lambda: all(r.state.state == lifecycle.DEAD for r in runners))  # noqa: B023 - awaited immediately

    async def _drain(self) -> None:
        """Wait for both the group's shutdown_delay and the requests in progress, unless the stop skips delays."""
        async with asyncio.TaskGroup() as group:
            waits = []
            if delay_ns := self._group.shutdown_delay:
                waits.append(group.create_task(asyncio.sleep(delay_ns / SECOND), name="delay"))
            if request_grace_ns(self._group) and any(r.is_running for r in self.tasks.values()):
                requests = self._context.finish_requests(self.alloc, self.say, is_stopping=True)
                waits.append(group.create_task(requests, name=f"requests {self.alloc.id}"))
            for wait in waits:
                wait.add_done_callback(lambda _: self._changes.beat())
            await self._until(
                lambda: bool(self._end and self._end.no_delay) or all(w.done() for w in waits)
            )
            for wait in waits:
                wait.cancel()

    async def _stops_within(self, wait_s: float) -> bool:
        """Wait up to that long for the allocation to start stopping."""
        try:
            async with asyncio.timeout(wait_s):
                await self._until(lambda: self._end is not None)
        except TimeoutError:
            return False
        return True

    async def _until(self, condition: Callable[[], bool]) -> None:
        while True:
            upcoming = self._changes.upcoming
            if condition():
                return
            await upcoming.wait()

    # -- helpers ----------------------------------------------------------------------------------

    def definitions(self) -> list[Task]:
        """Return the current task definitions. An in-place update never adds or removes tasks."""
        return [task for task in self._group.tasks or [] if task.name in self.tasks]

    def _apply_desired_status(self) -> None:
        if self.alloc.desired_status in DESIRED_TERMINAL:
            transition = self.alloc.desired_transition
            self.stop(no_delay=bool(transition is not None and transition.no_shutdown_delay))

    def _report_reason(self, cause: lifecycle.KillCause) -> None:
        now_ns = self._context.clock.now_ns()
        event = {
            lifecycle.SIBLING_FAILED: events.sibling_failed(now_ns, cause.task),
            lifecycle.LEADER_DEAD: events.leader_dead(now_ns),
            lifecycle.MAIN_DEAD: events.main_dead(now_ns),
        }[cause.kind]
        for task in self.definitions():
            runner = self.tasks[task.name]
            if lifecycle.hook(task) != "poststop" and runner.state.state != lifecycle.DEAD:
                runner.post(messages.Note(event=event))

    def note_running(self, event: TaskEvent) -> None:
        """Add an event to each running task."""
        for runner in self.tasks.values():
            if runner.is_running:
                runner.post(messages.Note(event=event))

    @staticmethod
    def _all_tasks_dead(states: dict[str, TaskState]) -> bool:
        return all(state.state == lifecycle.DEAD for state in states.values())
