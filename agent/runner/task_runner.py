"""Run one task: execute the state machine's instructions and feed it the resulting events.

All events go through one queue and are handled in order. Slow operations run as child tasks that post an event when
they finish. The machine's state is persisted before its instructions run, so after a crash at any point the agent
can tell what may have happened.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from functools import partial
from typing import Any

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import (
    ChecksHealth,
    DriverError,
    ExecInput,
    ExecOutput,
    ExitResult,
    GivesNotice,
    MakesReady,
    MeasuresProcesses,
    TaskConfig,
    TaskHandle,
    TaskNotFoundError,
    UsesCgroups,
)
from nomadpy.agent.drivers.cleanup import MountsVolumes, PurgesTasks
from nomadpy.agent.fencing.base import StartGate
from nomadpy.agent.hooks.base import HookedAlloc, HookedTask, SetupError
from nomadpy.agent.hooks.executor import HookWalk
from nomadpy.agent.runner import events, restarts
from nomadpy.agent.runner import task_messages as messages
from nomadpy.agent.runner.context import RunnerContext
from nomadpy.agent.runner.observers import ExplainsExits, TaskChange
from nomadpy.agent.runner.resize import TaskResize
from nomadpy.agent.runner.task_machine import LIVE, Phase, TaskMachine, TaskRecord, TaskSpec
from nomadpy.agent.runner.task_removal import (
    abort_start,
    discard_files,
    purge_task,
    remove_task,
    shelve_task,
)
from nomadpy.agent.runner.task_setup import TaskSetup
from nomadpy.agent.services.certificates import CredentialsError
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.allocations.health_events import repeats_image_result
from nomadpy.models.allocations.task_failure import TOLERATE_OOM_KEY
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT, unsaved_directories
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.models.nodes.stats import TaskResourceUsage
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.errors import DefiniteError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

log = logs.get(__name__)

_RECOVER_AGAIN = 5
_FIRST_CONTACT_S = 30.0
"""How long a recovered task that exited waits to learn whether it was replaced. Without servers, it then restarts anyway."""
_END_WAIT_S = 10.0
_WITHOUT_LIMITS = (Phase.WAITING, Phase.BACKOFF, Phase.DEAD)


class TaskNotRunningError(DefiniteError):
    """The operation requires a running task."""

    code = "task-not-running"


class TaskRunner:
    """Runs one task until its allocation finishes. Canceling `run` leaves the workload running."""

    def __init__(
        self,
        context: RunnerContext,
        alloc: Allocation,
        task: Task,
        record: TaskRecord | None,
        changed: Callable[[], None],
        *,
        shared: HookWalk[HookedAlloc],
        hook_states: Mapping[str, bytes],
        lease: StartGate | None = None,
    ) -> None:
        """record: None for a task that is new to this node. changed: called after every change to `state`.

        shared: the allocation's hooks. hook_states: the task's hook states from an earlier agent process.
        """
        self.name = task.name
        self.task_id = f"{alloc.id}/{task.name}"
        self._context = context
        self._setup = TaskSetup(context, alloc, task, shared, hook_states, self.post)
        self._changed = changed
        self._resize = TaskResize(context, self._setup, changed)
        self._lease = lease
        self._inbox: asyncio.Queue[messages.Event] = asyncio.Queue()
        self._children: dict[str, asyncio.Task[None]] = {}
        self._config: TaskConfig | None = None
        # Whether the driver is downloading something, such as an image.
        self.is_fetching = False
        # The task does not start until all of these are set.
        self.start_holds: list[asyncio.Event] = []
        # A task lost while the agent was down may have been rescheduled, so wait for the servers before restarting it.
        self._needs_server_contact = record is not None
        self._is_restored = record is not None
        # An earlier agent process may have started an attempt that the record does not show.
        self._unverified = record is not None
        now_ns = context.clock.now_ns()
        self._new = record is None
        self.machine = TaskMachine(
            self._spec(), record or TaskMachine.fresh(now_ns), context.entropy
        )
        self._setup.network = self.machine.record.network
        self._setup.started_at = self.state.started_at
        self.restored = asyncio.Event()
        self._unsaved = False
        self._removing = asyncio.Lock()
        self._idle = asyncio.Event()
        self._idle.set()
        self._log = log.bind(alloc_id=alloc.id, task=task.name)

    @property
    def state(self) -> TaskState:
        """The task's state in the API's format."""
        return self.machine.state

    @property
    def is_running(self) -> bool:
        """Whether the workload is running, even if it is being stopped."""
        return self.machine.phase in LIVE

    @property
    def is_steady(self) -> bool:
        """Whether the workload is running and is not being stopped."""
        return self.machine.phase is Phase.RUNNING

    @property
    def hooked(self) -> HookedTask:
        """The task as its hooks see it."""
        return self._setup

    @property
    def may_have_workload(self) -> bool:
        """Whether the task is running, or its driver is starting or recovering it."""
        return self.is_running or self.machine.phase in (Phase.LAUNCHING, Phase.RECOVERING)

    @property
    def failing_check(self) -> str:
        """Why the running task's built-in health check has not passed; "" if it has or there is none."""
        if not self.is_running:
            return ""
        driver = self._setup.driver()
        return driver.failing_check(self.task_id) if isinstance(driver, ChecksHealth) else ""

    @property
    def is_unhealthy(self) -> bool:
        """Whether that check has used up its retries."""
        health = self._setup.built_in_health if self.is_running else None
        return health is not None and health.status == "unhealthy"

    @property
    def unfinished_resize(self) -> str:
        """Why the task does not have its allocation's size yet, or "" if it does or will start with it."""
        if not self._resize.is_pending or self.machine.phase in _WITHOUT_LIMITS:
            return ""
        return self._resize.problem or "in progress"

    def post(self, event: messages.Event) -> None:
        """Queue an event for the state machine."""
        self._inbox.put_nowait(event)

    def update(self, alloc: Allocation, task: Task) -> None:
        """Apply an in-place update. Changes that require a restart take effect at the next start."""
        self._setup.update(alloc, task)
        self.machine.spec = self._spec()

    async def run(self) -> None:
        """Handle events forever."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            if self._new:
                await self._save()
            first = self.machine.begin()
            await self._perform_all(first)
            if self.machine.phase is not Phase.RECOVERING:
                self.restored.set()
            while True:
                event = await self._inbox.get()
                self._idle.clear()
                await self._step(event)
                self._idle.set()

    async def until_idle(self) -> None:
        """Wait until `run` has executed the instructions for the last event."""
        await self._idle.wait()

    # -- user operations ---------------------------------------------------------------------------

    async def signal(self, signal: str) -> None:
        """Send the running task a signal. Raises TaskNotRunningError, DriverError."""
        if not self.is_running:
            raise TaskNotRunningError("Task not running")
        self.post(messages.Note(event=events.signaling(self._context.clock.now_ns(), signal)))
        await self._setup.driver().signal(self.task_id, signal)

    async def stats(self) -> TaskResourceUsage | None:
        """Return the task's resource usage, per process if the driver supports it; None if it is not running."""
        if not self.is_running:
            return None
        driver = self._setup.driver()
        try:
            if isinstance(driver, MeasuresProcesses):
                return await driver.usage(self.task_id)
            return TaskResourceUsage(
                resource_usage=await driver.stats(self.task_id),
                timestamp=self._context.clock.now_ns(),
            )
        except DriverError, NotFoundError:
            # The task exited during the call.
            return None

    def exec(
        self, command: list[str], *, tty: bool, inputs: AsyncIterator[ExecInput]
    ) -> AsyncIterator[ExecOutput]:
        """Run a command in the task's environment. Raises TaskNotRunningError."""
        if not self.is_running:
            raise TaskNotRunningError(f'task "{self.name}" is not running.')
        return self._setup.pause.deferred(
            lambda: self._setup.driver().exec(self.task_id, command, tty=tty, inputs=inputs)
        )

    async def action(self, name: str) -> list[str]:
        """The command of one of the task's actions, in the task's environment. Raises NotFoundError."""
        for action in self._setup.task.actions or []:
            if action.name == name:
                resolve = (await self._setup.environment()).resolve
                return [resolve(word) for word in (action.command, *(action.args or []))]
        raise NotFoundError(f'task "{self.name}" has no action "{name}"')

    async def kill_now(self) -> None:
        """Stop and remove the workload, bypassing the state machine. Call this only after `run` has returned."""
        record, hooks = self.machine.record, self._setup.hooks
        if record.handle is not None or record.launching:
            await hooks.before_stop()
            await self._kill_workload(record)
            await self._purge()
            await hooks.stop()
        await self.clean_up()

    @property
    def is_clean(self) -> bool:
        """Whether `clean_up` has nothing to do."""
        return not (self._has_leftovers or self._unsaved) and self._setup.hooks.is_clean

    @property
    def is_undone(self) -> bool:
        """Whether the dead task has left nothing on the host, except records that remain because the disk is full."""
        return not self._has_leftovers and self._setup.hooks.is_undone

    @property
    def _has_leftovers(self) -> bool:
        return self.machine.record.remains or self.machine.record.has_kept_files

    async def clean_up(self) -> None:
        """Remove what a dead task's driver and hooks left behind, and make sure that its final state is stored."""
        if self.machine.record.remains:
            await self._destroy()
        if self.machine.record.has_kept_files:
            await self._discard_files()
        if self._unsaved:
            await self._save()
        await self._setup.hooks.stop_rest()

    async def _kill_workload(self, record: TaskRecord) -> None:
        try:
            driver = self._setup.driver()
            if record.handle is None:
                handle = TaskHandle(driver=driver.name, task_id=self.task_id)
                await driver.recover(handle, await self._setup.present_config(record.attempt))
            await driver.stop(
                self.task_id,
                signal=self.machine.spec.kill_signal,
                timeout_s=self.machine.spec.kill_timeout_ns / SECOND,
            )
            await driver.destroy(self.task_id)
        except TaskNotFoundError:
            return
        except (NomadError, OSError) as cause:
            self._log.warning("failed to stop task on exit", error=str(cause))

    # -- the loop ---------------------------------------------------------------------------------

    async def _step(self, event: messages.Event) -> None:
        before, phase_before = self.machine.record, self.machine.phase
        if isinstance(event, messages.Exited):
            self._cancel("stop")
            self._cancel("watch")
            self._cancel("notices")
            self._cancel("resize")
            self._cancel("before-stop")
        if isinstance(event, messages.Exited | messages.Kill):
            # Before a kill, the allocation waits for the requests once for all tasks.
            self._cancel("requests")
        instructions = self.machine.handle(event, self._context.clock.now_ns())
        self._setup.network = self.machine.record.network
        self._setup.started_at = self.state.started_at
        if phase_before is Phase.RUNNING and self.machine.phase is not Phase.RUNNING:
            self._setup.pause.interrupt()
        self._notify_observers(event, phase_before, before)
        if self.machine.record is not before:
            await self._save()
            if self._unsaved:
                self._spawn("save", self._save_later, _ignore_error)
        await self._perform_all(instructions)
        if self.machine.phase is not Phase.RECOVERING:
            self.restored.set()
        if self.machine.record is not before:
            self._changed()

    def _notify_observers(self, event: messages.Event, phase: Phase, before: TaskRecord) -> None:
        change = TaskChange(
            alloc=self._setup.alloc,
            task=self._setup.task,
            event=event,
            phase_before=phase,
            phase=self.machine.phase,
            before=before,
            record=self.machine.record,
            cgroups=self.cgroups,
            stats=self.stats,
        )
        for observer in self._context.observers:
            try:
                observer.task_changed(change)
            except Exception:  # noqa: BLE001 - a bug in monitoring must not stop the task
                self._log.exception("task observer failed")

    def cgroups(self) -> list[str]:
        """Return the cgroup directories of the running task, or [] if it has none."""
        driver = self._setup.driver()
        return driver.cgroups_of(self.task_id) if isinstance(driver, UsesCgroups) else []

    async def _save(self) -> None:
        try:
            await self._context.state.put_task(self._setup.alloc.id, self.name, self.machine.record)
        except OSError as cause:
            # Continue rather than stop the workload. If the agent dies now, it leaves a stale record.
            self._log.error("failed to save task record", error=str(cause))
            self._unsaved = True
        else:
            self._unsaved = False

    async def _save_later(self) -> None:
        backoff = Backoff(self._context.entropy, first_s=1.0)
        while self._unsaved:
            await asyncio.sleep(backoff.next_s())
            await self._save()

    async def _perform_all(self, instructions: list[messages.Instruction]) -> None:
        for instruction in instructions:
            match instruction:
                case messages.Discard():
                    await self._discard()
                case messages.Prepare():
                    self._spawn("prepare", self._prepare, self._on_prepare_error)
                case messages.CancelPrepare():
                    await self._cancel_and_wait("prepare")
                    await self._setup.hooks.stop()
                case messages.Launch():
                    self._spawn("launch", self._launch, self._on_launch_error)
                case messages.Recover(handle=handle):
                    self._spawn("recover", partial(self._recover, handle), self._on_recover_error)
                case messages.Watch():
                    self._spawn("watch", self._watch, self._on_watch_error)
                    self._spawn("notices", self._forward_notices, _ignore_error)
                    self._spawn("hooks", self._setup.hooks.run, _ignore_error)
                    follow = partial(self._resize.follow, self.machine.record.attempt)
                    self._spawn("resize", follow, _ignore_error)
                case messages.BeforeStop():
                    self._spawn("before-stop", self._before_stop, self._on_before_stop_error)
                case messages.SendSignal(signal=signal):
                    self._spawn("signal", partial(self._send, signal), _ignore_error)
                case messages.Stop(signal=signal, timeout_ns=timeout_ns):
                    self._spawn(
                        "stop",
                        partial(self._stop, signal, timeout_ns / SECOND),
                        self._on_stop_error,
                    )
                case messages.StartTimer(delay_ns=delay_ns):
                    self._spawn("timer", partial(self._timer, delay_ns / SECOND), _ignore_error)
                case messages.CancelTimer():
                    self._cancel("timer")
        remover = self._children.get("remove")
        if self._needs_purge and (remover is None or remover.done()):
            self._spawn("remove", self._remove_later, _ignore_error)

    def _spawn(
        self,
        kind: str,
        work: Callable[[], Coroutine[Any, Any, None]],
        on_error: Callable[[str], None],
    ) -> None:
        self._cancel(kind)
        self._children[kind] = self._group.create_task(
            self._guarded(kind, work, on_error), name=f"{kind} {self.task_id}"
        )

    async def _guarded(
        self,
        kind: str,
        work: Callable[[], Coroutine[Any, Any, None]],
        on_error: Callable[[str], None],
    ) -> None:
        try:
            await work()
        except Exception as cause:  # noqa: BLE001 - the child's life ends here; a driver's bug must not end the agent
            self._log.exception("unexpected error in task step", step=kind)
            on_error(f"internal error in {kind}: {cause!r}")

    def _cancel(self, kind: str) -> None:
        child = self._children.pop(kind, None)
        if child is not None:
            child.cancel()

    async def _cancel_and_wait(self, kind: str) -> None:
        child = self._children.pop(kind, None)
        if child is not None:
            child.cancel()
            await asyncio.wait((child,), timeout=_END_WAIT_S)

    # -- steps, each of which posts an event -------------------------------------------------------

    async def _pause_if_departing(self) -> None:
        """While the host shuts down, starts and exits are left to the agent that runs after the next boot."""
        if self._context.departing.is_set():
            await asyncio.Event().wait()

    async def _prepare(self) -> None:
        await self._pause_if_departing()
        while self.start_holds:
            await self.start_holds[0].wait()
            self.start_holds.pop(0)
        try:
            if self._needs_server_contact:
                await self._context.contacted.wait()
                self._needs_server_contact = False
            elif self._is_restored:
                await wait_at_most(self._context.contacted, _FIRST_CONTACT_S)
            self._is_restored = False
            if self._lease is not None:
                await self._lease.wait()
            await self._remove_previous_attempts()
            config = await self._setup.prepare(self.machine.record.attempt + 1)
            self._resize.starting()
            self._config = await self._prepare_driver(config)
            await self._guard_volumes(config)
        except DriverError as cause:
            self.post(
                messages.PrepareFailed(
                    message=cause.message, recoverable=cause.recoverable, by_driver=True
                )
            )
        except (SetupError, CredentialsError) as cause:
            self.post(messages.PrepareFailed(message=cause.message, recoverable=cause.recoverable))
        except NomadError as cause:
            self.post(messages.PrepareFailed(message=cause.message, recoverable=False))
        else:
            self.post(messages.Prepared())

    async def _remove_previous_attempts(self) -> None:
        """Raise DriverError unless this start will be the task's only copy."""
        reason = await self._destroy() if self._needs_purge else ""
        if not reason and self._unverified:
            reason = await self._purge()
        if reason:
            message = f"cannot confirm that the task's previous attempt has stopped: {reason}"
            raise DriverError(message, recoverable=True)
        self._unverified = False

    async def _guard_volumes(self, config: TaskConfig) -> None:
        driver, guard = self._setup.driver(), self._context.guard_volumes
        volumes = [volume.path for volume in config.volumes if not volume.read_only]
        if isinstance(driver, MountsVolumes):
            volumes += driver.writable_sources(config)
        if volumes and guard is not None:
            # If no record of this task could be stored, the sweep would leave its earlier attempts to this runner.
            await self._purge()
            await guard(config.alloc_id, volumes, self._setup.say)

    async def _prepare_driver(self, config: TaskConfig) -> TaskConfig:
        """Let the driver download what the task needs. Raises DriverError, leaving nothing behind."""
        driver = self._setup.driver()
        if not isinstance(driver, MakesReady):
            return config
        self.is_fetching = True
        self._changed()
        try:
            return await driver.make_ready(config, self._setup)
        except Exception:
            await self._setup.hooks.stop()
            raise
        finally:
            self.is_fetching = False
            self._changed()

    async def _launch(self) -> None:
        assert self._config is not None
        try:
            if self._lease is not None and not self._lease.allows_start:
                raise DriverError("the allocation has no valid lease", recoverable=True)
            started = await self._setup.driver().start(self._config)
        except Exception as cause:  # noqa: BLE001 - whatever went wrong, the task may be running
            await self._fail_launch(self._config, cause)
        else:
            self._log.info("task started", attempt=self.machine.record.attempt)
            now_ns = self._context.clock.now_ns()
            for warning in started.warnings:
                self.post(messages.Note(event=events.driver_message(now_ns, warning)))
            self.post(messages.Launched(handle=started.handle, network=started.network))

    async def _fail_launch(self, config: TaskConfig, cause: Exception) -> None:
        if isinstance(cause, NomadError):
            message = cause.message
        else:
            self._log.exception("unexpected error in task step", step="launch")
            message = f"internal error in launch: {cause!r}"
        if config.keeps_files:
            leftover = await self._purge()
        else:
            leftover = await abort_start(self._setup.driver(), config)
        if leftover:
            message += f". Cleanup also failed and will be retried: {leftover}"
        await self._setup.hooks.stop()
        recoverable = cause.recoverable if isinstance(cause, DriverError) else True
        self.post(
            messages.LaunchFailed(message=message, recoverable=recoverable, remains=bool(leftover))
        )

    async def _recover(self, handle: TaskHandle | None) -> None:
        # An interrupted start left no handle, but drivers can find a task by its ID and attempt.
        lookup_handle = handle or TaskHandle(driver=self._setup.task.driver, task_id=self.task_id)
        attempt = self.machine.record.attempt
        backoff = Backoff(self._context.entropy, first_s=0.2)
        for last in (False,) * _RECOVER_AGAIN + (True,):
            try:
                await self._setup.driver().recover(
                    lookup_handle, await self._setup.present_config(attempt)
                )
            except (NomadError, OSError) as cause:
                if getattr(cause, "recoverable", isinstance(cause, OSError)) and not last:
                    # The driver cannot tell right now, and the task may well be running.
                    self._log.warning("failed to recover task; retrying", error=str(cause))
                    await asyncio.sleep(backoff.next_s())
                    continue
                self._log.warning("task was lost while the client was down", error=str(cause))
                self._on_recover_error(f"{interruptions.NOT_RECOVERED}: {cause}")
            else:
                self._needs_server_contact = False
                self._log.info("task recovered")
                self.post(messages.Recovered(handle=lookup_handle))
            return

    async def _watch(self) -> None:
        try:
            result = await self._setup.driver().wait(self.task_id)
        except NomadError as cause:
            result = ExitResult(exit_code=-1, error=cause.message)
        for observer in self._context.observers:
            if isinstance(observer, ExplainsExits):
                result = await observer.explain_exit(
                    self._setup.alloc.id, self._setup.task.name, result
                )
        await self._pause_if_departing()
        self._needs_server_contact = result.interrupted
        self._setup.exit_result = result
        self._log.info("task exited", exit_code=result.exit_code, signal=result.signal)
        self.post(messages.Exited(result=result))

    async def _forward_notices(self) -> None:
        driver = self._setup.driver()
        if isinstance(driver, GivesNotice):
            async for notice in driver.notices(self.task_id):
                if repeats_image_result(self.state, notice):
                    continue
                now_ns = self._context.clock.now_ns()
                self.post(messages.Note(event=events.driver_message(now_ns, notice)))

    async def _stop(self, signal: str, timeout_s: float) -> None:
        try:
            await self._setup.driver().stop(self.task_id, signal=signal, timeout_s=timeout_s)
        except TaskNotFoundError as cause:
            self.post(messages.Exited(result=ExitResult(exit_code=-1, error=cause.message)))
        except (NomadError, OSError) as cause:
            reason = str(cause) or "the task did not exit in time"
            self._log.error("failed to stop task; retrying", error=reason)
            self.post(messages.StopFailed(message=reason, temporary=_is_temporary(cause)))

    async def _timer(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        self.post(messages.TimerFired())

    async def _before_stop(self) -> None:
        self._setup.restarts_for_user = self.machine.restarts_for_user
        self._setup.restarts_as_failed = self.machine.restarts_as_failed
        await self._setup.hooks.before_stop()
        if self.machine.restarts_gracefully:
            self._spawn("requests", self._finish_requests, _ignore_error)
            await asyncio.wait([self._children["requests"]])
        self.post(messages.ReadyToStop())

    async def _finish_requests(self) -> None:
        await self._context.finish_requests(self._setup.alloc, self._setup.say, is_stopping=False)

    async def _send(self, signal: str) -> None:
        try:
            await self._setup.driver().signal(self.task_id, signal)
        except NomadError as cause:
            self._log.warning("failed to send signal for hook", signal=signal, error=cause.message)

    async def _discard(self) -> None:
        await self._cancel_and_wait("hooks")
        await self._destroy()
        await self._setup.hooks.stop()

    async def _destroy(self) -> str:
        """Remove what remains of the last attempt. Returns why that failed, or ""."""
        async with self._removing:
            if not self.machine.record.remains:
                return ""
            driver = self._context.drivers.get(self._setup.task.driver)
            if driver is None:
                return f'driver "{self._setup.task.driver}" not found on this node'
            if self._setup.keeps_files:
                reason = await self._purge()
            else:
                reason = await remove_task(driver, self.task_id, self._setup.paths)
            if reason:
                return reason
            self.machine.discarded()
            self._unverified = False
        await self._save()
        return ""

    async def _remove_later(self) -> None:
        backoff = Backoff(self._context.entropy, first_s=1.0)
        while self._needs_purge:
            if await self._destroy():
                await asyncio.sleep(backoff.next_s())

    async def _purge(self) -> str:
        """Stop every attempt, and remove all but the files that a restart keeps. Returns why that failed, or ""."""
        driver = self._context.drivers.get(self._setup.task.driver)
        if not self._setup.keeps_files:
            return await purge_task(driver, self.task_id, self._setup.paths)
        if not self.machine.record.has_kept_files:
            self.machine.note_kept_files(exist=True)
            await self._save()
        return await shelve_task(driver, self.task_id, self._setup.paths)

    async def _discard_files(self) -> None:
        reports = [event for event in self.state.events or () if event.type == UNSAVED_DATA_EVENT]
        for step in self._context.before_discard if reports else ():
            await step(
                self._setup.alloc, self.name, unsaved_directories(reports[-1].display_message)
            )
        driver = self._context.drivers.get(self._setup.task.driver)
        if not await discard_files(driver, self.task_id, self._setup.paths):
            self.machine.note_kept_files(exist=False)
            self.machine.discarded()
            await self._save()

    @property
    def _can_purge(self) -> bool:
        return isinstance(self._context.drivers.get(self._setup.task.driver), PurgesTasks)

    @property
    def _needs_purge(self) -> bool:
        return self.machine.record.remains and not self.may_have_workload and self._can_purge

    def _on_prepare_error(self, message: str) -> None:
        self.post(messages.PrepareFailed(message=message, recoverable=False))

    def _on_launch_error(self, message: str) -> None:
        self.post(messages.LaunchFailed(message=message, recoverable=True, remains=self._can_purge))

    def _on_recover_error(self, message: str) -> None:
        self.post(messages.RecoverFailed(message=message, remains=self._can_purge))

    def _on_watch_error(self, message: str) -> None:
        self.post(messages.Exited(result=ExitResult(exit_code=-1, error=message)))

    def _on_before_stop_error(self, _message: str) -> None:
        self.post(messages.ReadyToStop())

    def _on_stop_error(self, message: str) -> None:
        self.post(messages.StopFailed(message=message))

    def _spec(self) -> TaskSpec:
        task = self._setup.task
        group = task_env.group_of(self._setup.alloc)
        policy = task.restart_policy or group.restart_policy
        has_services = group.services or any(member.services for member in group.tasks or ())
        job = self._setup.alloc.job
        metas = (job.meta if job else None, group.meta, task.meta)
        return TaskSpec(
            restart_policy=policy or RestartPolicy(),
            restart_on_success=restarts.restarts_on_success(job.type if job else "", task),
            # "" leaves it to the driver: an image may name the signal that its program expects.
            kill_signal=task.kill_signal,
            kill_timeout_ns=self._context.kill_timeout_ns(task, job),
            shutdown_delay_ns=task.shutdown_delay,
            group_delay_ns=(group.shutdown_delay or 0) if has_services else 0,
            restart_on_interruption=interruptions.policy_of(self._setup.alloc)
            != interruptions.FAIL,
            tolerates_oom=any((meta or {}).get(TOLERATE_OOM_KEY) == "true" for meta in metas),
        )


def _is_temporary(cause: NomadError | OSError) -> bool:
    """A TimeoutError means that the task has already had its signal and its kill_timeout."""
    return (
        cause.recoverable if isinstance(cause, DriverError) else not isinstance(cause, TimeoutError)
    )


def _ignore_error(_message: str) -> None:
    """For child tasks whose failures are only logged, not reported to the state machine."""
