"""The task state machine: takes events and returns instructions. Pure.

Phases: waiting (for its turn) -> preparing (directories, hooks) -> launching (the driver starts it) -> running ->
backing off (before a restart) or dead. A kill goes through leaving (hooks take the task out of service), draining
(shutdown_delay) and stopping. So does a restart, except that a failed task is not drained. A stop that
the driver could not carry out is retried with the same signal and timeout. After an agent restart,
a task with a stored handle starts in `recovering`. The runner (task_runner.py) persists every change to `record`
before executing the accompanying instructions.
"""

import enum

import msgspec

from nomadpy.agent.drivers.base import DriverNetwork, ExitResult, TaskHandle
from nomadpy.agent.runner import events, restarts
from nomadpy.agent.runner.restarts import RestartHistory
from nomadpy.agent.runner.task_messages import (
    Allowed,
    BeforeStop,
    CancelPrepare,
    CancelTimer,
    Discard,
    Event,
    Exited,
    Instruction,
    Kill,
    Launch,
    Launched,
    LaunchFailed,
    Note,
    Prepare,
    Prepared,
    PrepareFailed,
    ReadyToStop,
    Recover,
    Recovered,
    RecoverFailed,
    Restart,
    SendSignal,
    Signal,
    StartTimer,
    Stop,
    StopFailed,
    TimerFired,
    Watch,
)
from nomadpy.models import gotime
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.units import SECOND

GRACEFUL_ATTEMPTS = 3
"""After this many permanent errors, such as an unknown signal, a stop uses SIGKILL. Temporary errors do not count."""
_MAX_STOP_RETRY_S = 8.0


class TaskSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a task definition that the state machine needs. kill_timeout_ns is already capped by the client.

    group_delay_ns: the group's shutdown_delay, for restarts. Before a kill, the allocation waits for it once for all tasks.
    tolerates_oom: the task succeeds by its exit code, even if one of its processes was killed for lack of memory.
    """

    restart_policy: RestartPolicy = RestartPolicy()
    restart_on_success: bool = True
    kill_signal: str = "SIGINT"
    kill_timeout_ns: int = 5_000_000_000
    shutdown_delay_ns: int = 0
    restart_on_interruption: bool = True
    group_delay_ns: int = 0
    tolerates_oom: bool = False


class TaskRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The task state that survives an agent restart.

    attempt: the number of starts. launching: the driver was told to start the task and has not responded; after a
    crash the task may or may not be running, so the driver must look it up by ID. network: as reported by the
    driver at start. remains: the task has exited, but the driver may still hold it. restart_at_ns: wall-clock end
    of the restart delay, or 0.
    """

    state: TaskState
    attempt: int = 0
    launching: bool = False
    handle: TaskHandle | None = None
    network: DriverNetwork | None = None
    history: RestartHistory = RestartHistory()
    remains: bool = False
    restart_at_ns: int = 0
    has_kept_files: bool = False
    """The driver may hold the task's files for a restart, and must discard them when the allocation ends."""


class Phase(enum.Enum):
    """The task's lifecycle phase."""

    WAITING = "waiting"
    PREPARING = "preparing"
    LAUNCHING = "launching"
    RECOVERING = "recovering"
    RUNNING = "running"
    LEAVING = "leaving"
    DRAINING = "draining"
    STOPPING = "stopping"
    BACKOFF = "backoff"
    DEAD = "dead"


LIVE = (Phase.RUNNING, Phase.LEAVING, Phase.DRAINING, Phase.STOPPING)
"""The phases in which the workload runs."""


class TaskMachine:
    """The state machine. `record` is its persistent state and `phase` its current phase."""

    def __init__(self, spec: TaskSpec, record: TaskRecord, entropy: Entropy) -> None:
        """Create the machine for a new or restored task. `begin` returns the first instructions."""
        self.spec = spec
        self.record = record
        self._entropy = entropy
        self._kill: Kill | None = None
        self._kill_error = ""
        self._restart: Restart | None = None
        self._stop_errors = self._permanent_stop_errors = 0
        self.phase = Phase.WAITING
        if record.state.state == "dead":
            self.phase = Phase.DEAD
        elif record.handle is not None or record.launching:
            self.phase = Phase.RECOVERING

    @staticmethod
    def fresh(now_ns: int) -> TaskRecord:
        """The record of a task that the agent has just received."""
        return TaskRecord(state=TaskState(state="pending", events=[events.received(now_ns)]))

    @property
    def state(self) -> TaskState:
        """The task's state in the API's format."""
        return self.record.state

    @property
    def ending(self) -> bool:
        """Whether a kill was requested or the task is dead."""
        return self._kill is not None or self.phase is Phase.DEAD

    @property
    def restarts_for_user(self) -> bool:
        """Whether the task is being stopped for a restart that an operator requested."""
        return self._restart is not None and self._restart.by_user

    @property
    def restarts_as_failed(self) -> bool:
        """Whether the task is being stopped for a restart because it does not work."""
        return self._restart is not None and self._restart.failed

    @property
    def restarts_gracefully(self) -> bool:
        """Whether the task is being stopped for a restart, although it works."""
        return self._kill is None and self._restart is not None and not self._restart.failed

    def begin(self) -> list[Instruction]:
        """Return the initial instructions, which are empty unless the task was started before."""
        if self.phase is Phase.RECOVERING:
            return [Recover(handle=self.record.handle)]
        return [Discard()] if self.record.remains else []

    def discarded(self) -> None:
        """Record that the driver has removed the exited task."""
        self._set(remains=False)

    def note_kept_files(self, *, exist: bool) -> None:
        """Record whether the driver may hold the task's files."""
        self._set(has_kept_files=exist)

    def handle(self, event: Event, now_ns: int) -> list[Instruction]:
        """Handle one event. Events that do not apply to the current phase are ignored."""
        match event:
            case Note(event=note):
                self._add(note)
                return []
            case Kill():
                return self._on_kill(event, now_ns)
            case Restart():
                return self._on_restart(event, now_ns)
            case Exited(result=result):
                return self._on_exit(result, now_ns)
            case Signal(signal=signal, reason=reason):
                if self.phase not in LIVE:
                    return []
                self._add(events.signaling(now_ns, signal, reason))
                return [SendSignal(signal=signal)]
            case ReadyToStop():
                return self._on_ready_to_stop(now_ns)
            case StopFailed():
                return self._on_stop_failed(event, now_ns)
            case TimerFired():
                return self._on_timer(now_ns)
            case _:
                return self._on_progress(event, now_ns)

    def _on_progress(self, event: Event, now_ns: int) -> list[Instruction]:
        match self.phase, event:
            case Phase.WAITING, Allowed():
                return self._resume_delay(now_ns) or self._prepare()
            case Phase.PREPARING, Prepared():
                self.phase = Phase.LAUNCHING
                self._set(launching=True, attempt=self.record.attempt + 1)
                return [Launch()]
            case Phase.PREPARING, PrepareFailed(
                message=message, recoverable=recoverable, by_driver=True
            ):
                self._set(attempt=self.record.attempt + 1)
                self._add_start_error(events.driver_failure(now_ns, message), recoverable)
                return self._decide(now_ns, successful=False, recoverable=recoverable)
            case Phase.PREPARING, PrepareFailed(message=message, recoverable=recoverable):
                failure = events.hook_failed if recoverable else events.setup_failure
                self._add_start_error(failure(now_ns, message), recoverable)
                return self._decide(now_ns, successful=False, recoverable=recoverable)
            case Phase.LAUNCHING, Launched(handle=handle, network=network):
                return self._on_started(handle, now_ns, network)
            case Phase.LAUNCHING, LaunchFailed(
                message=message, recoverable=recoverable, remains=remains
            ):
                self._set(launching=False, remains=remains or self.record.remains)
                # A start that left something behind may have executed the command.
                self._add_start_error(
                    events.driver_failure(now_ns, message), recoverable and not remains
                )
                if self._kill is not None:
                    return self._finish_kill(now_ns)
                return self._decide(now_ns, successful=False, recoverable=recoverable)
            case Phase.RECOVERING, Recovered(handle=handle):
                if self.record.launching:
                    return self._on_started(handle, now_ns)
                return [Watch(), *self._run_or_leave()]
            case Phase.RECOVERING, RecoverFailed(message=message, remains=remains):
                had_started = not self.record.launching
                if not had_started:
                    # The task never started, so there is nothing to report.
                    self._set(launching=False, remains=remains or self.record.remains)
                else:
                    self._add(events.driver_message(now_ns, message))
                if self._kill is not None:
                    return self._finish_kill(now_ns)
                if had_started and not self.spec.restart_on_interruption:
                    return self._fail_interrupted(now_ns)
                self.phase = Phase.WAITING
                self._set(state=msgspec.structs.replace(self.state, state="pending"))
                return self._forget()
            case _:
                return []

    def _add_start_error(self, event: TaskEvent, is_temporary: bool) -> None:
        self._add(events.temporary(event) if is_temporary else event)

    def _resume_delay(self, now_ns: int) -> list[Instruction]:
        """Wait out the rest of a restart delay that an earlier agent process began."""
        policy = self.spec.restart_policy
        # The wall clock may have been set back since then.
        longest_ns = max(policy.interval, int(policy.delay * (1 + restarts.JITTER)))
        left_ns = min(self.record.restart_at_ns - now_ns, longest_ns)
        if left_ns <= 0:
            return []
        self.phase = Phase.BACKOFF
        return [StartTimer(delay_ns=left_ns)]

    def _prepare(self) -> list[Instruction]:
        if self.record.restart_at_ns:
            self._set(restart_at_ns=0)
        self.phase = Phase.PREPARING
        return [Prepare()]

    def _on_started(
        self, handle: TaskHandle, now_ns: int, network: DriverNetwork | None = None
    ) -> list[Instruction]:
        self._set(launching=False, handle=handle, network=network)
        self._state(
            events.started(now_ns),
            state="running",
            started_at=gotime.from_ns(now_ns),
            finished_at=None,
        )
        return [Watch(), *self._run_or_leave()]

    def _run_or_leave(self) -> list[Instruction]:
        # A kill or restart may have been requested while the driver was busy.
        self.phase = Phase.RUNNING
        if self._kill is not None or self._restart is not None:
            return self._leave()
        return []

    # -- exits -------------------------------------------------------------------------------------

    def _on_exit(self, result: ExitResult, now_ns: int) -> list[Instruction]:
        if self.phase not in LIVE:
            return []
        has_timer = self.phase is Phase.DRAINING or self._stop_errors
        timer: list[Instruction] = [CancelTimer()] if has_timer else []
        self._stop_errors = self._permanent_stop_errors = 0
        self._add(events.terminated(now_ns, result))
        if self._kill is not None:
            return [*timer, *self._finish_kill(now_ns)]
        if result.interrupted and self._restart is None:
            if not self.spec.restart_on_interruption:
                return [*timer, *self._fail_interrupted(now_ns)]
            # As after a power cut: the task did not fail, so the restart policy does not apply.
            self._note_restart(now_ns, 0, interruptions.RESTART_REASON)
            self.phase = Phase.WAITING
            return [*timer, *self._forget()]
        # A pipeline such as `pg_dump | gzip` exits with 0 after losing its first process.
        lost_process = result.child_oom_killed and not self.spec.tolerates_oom
        successful = result.successful and not lost_process
        return [*timer, *self._decide(now_ns, successful=successful, recoverable=True)]

    def _fail_interrupted(self, now_ns: int) -> list[Instruction]:
        reason = f'{interruptions.RESTART_REASON}, and on_interruption is "fail"'
        self._die(now_ns, events.not_restarting(now_ns, reason), failed=True)
        return self._forget()

    def _decide(self, now_ns: int, *, successful: bool, recoverable: bool) -> list[Instruction]:
        if self._restart is not None and not self._restart.failed:
            return self._start_over(now_ns)
        if self._restart is not None:
            self._restart, successful = None, False
        verdict = restarts.decide(
            self.spec.restart_policy,
            self.record.history,
            now_ns=now_ns,
            successful=successful,
            recoverable=recoverable,
            restart_on_success=self.spec.restart_on_success,
            entropy=self._entropy,
        )
        self._set(history=verdict.history)
        if verdict.action == restarts.RESTART:
            self._note_restart(now_ns, verdict.delay_ns, verdict.reason)
            self._set(restart_at_ns=now_ns + verdict.delay_ns)
            self.phase = Phase.BACKOFF
            return [*self._forget(), StartTimer(delay_ns=verdict.delay_ns)]
        if verdict.action == restarts.FAIL:
            self._die(now_ns, events.not_restarting(now_ns, verdict.reason), failed=True)
        else:
            self._die(now_ns, None, failed=False)
        return self._forget()

    def _start_over(self, now_ns: int) -> list[Instruction]:
        restart, self._restart = self._restart, None
        self._note_restart(now_ns, 0, "")
        if restart is not None and restart.revive:
            return [*self._forget(), *self._wait_for_turn()]
        return [*self._forget(), *self._prepare()]

    def _wait_for_turn(self) -> list[Instruction]:
        # The whole group restarts in lifecycle order, which depends on which tasks have started.
        self.phase = Phase.WAITING
        self._set(state=msgspec.structs.replace(self.state, started_at=ZERO_TIME), restart_at_ns=0)
        return []

    def _note_restart(self, now_ns: int, delay_ns: int, reason: str) -> None:
        self._state(
            events.restarting(now_ns, delay_ns, reason),
            state="pending",
            restarts=self.state.restarts + 1,
            last_restart=gotime.from_ns(now_ns),
        )

    def _finish_kill(self, now_ns: int) -> list[Instruction]:
        failed = self._kill is not None and self._kill.failed
        self._die(now_ns, events.killed(now_ns, self._kill_error), failed=failed)
        return self._forget()

    def _die(self, now_ns: int, event: TaskEvent | None, *, failed: bool) -> None:
        self.phase = Phase.DEAD
        self._state(event, state="dead", failed=failed, finished_at=gotime.from_ns(now_ns))

    def _forget(self) -> list[Instruction]:
        if self.record.handle is None:
            return []
        self._set(handle=None, network=None, remains=True)
        return [Discard()]

    # -- kill and restart -------------------------------------------------------------------------

    def _on_kill(self, kill: Kill, now_ns: int) -> list[Instruction]:
        if self.phase is Phase.DEAD:
            return []
        already_killing, self._kill = self._kill is not None, kill
        match self.phase:
            case Phase.WAITING:
                return self._finish_kill(now_ns)
            case Phase.PREPARING:
                return [CancelPrepare(), *self._finish_kill(now_ns)]
            case Phase.BACKOFF:
                return [CancelTimer(), *self._finish_kill(now_ns)]
            case Phase.RUNNING:
                return self._leave()
            case Phase.STOPPING if not already_killing:
                # It is being stopped for a restart; it will not be started again.
                self._add(events.killing(now_ns, self.spec.kill_timeout_ns, kill.reason))
                return []
            case Phase.DRAINING if kill.no_delay:
                self._add(events.skip_shutdown_delay(now_ns))
                return [CancelTimer(), *self._kill_now(kill, now_ns)]
            case _:
                return []

    def _leave(self) -> list[Instruction]:
        self.phase = Phase.LEAVING
        self._kill_error = ""
        return [BeforeStop()]

    def _on_ready_to_stop(self, now_ns: int) -> list[Instruction]:
        if self.phase is not Phase.LEAVING:
            return []
        # A kill may have superseded a restart, or a kill without delay may have superseded the first kill.
        if self._kill is not None:
            immediate = self._kill.no_delay
        else:
            immediate = self._restart is None or self._restart.failed
        delay_ns = self.spec.shutdown_delay_ns + (0 if self._kill else self.spec.group_delay_ns)
        if immediate or delay_ns <= 0:
            return self._end_drain(now_ns)
        self.phase = Phase.DRAINING
        self._add(events.shutdown_delay(now_ns, delay_ns))
        return [StartTimer(delay_ns=delay_ns)]

    def _end_drain(self, now_ns: int) -> list[Instruction]:
        return self._stop() if self._kill is None else self._kill_now(self._kill, now_ns)

    def _kill_now(self, kill: Kill, now_ns: int) -> list[Instruction]:
        self._add(events.killing(now_ns, self.spec.kill_timeout_ns, kill.reason))
        return self._stop()

    def _stop(self) -> list[Instruction]:
        self.phase = Phase.STOPPING
        if self._permanent_stop_errors >= GRACEFUL_ATTEMPTS:
            return [Stop(signal="SIGKILL", timeout_ns=SECOND)]
        return [Stop(signal=self.spec.kill_signal, timeout_ns=self.spec.kill_timeout_ns)]

    def _on_stop_failed(self, failure: StopFailed, now_ns: int) -> list[Instruction]:
        if self.phase is not Phase.STOPPING:
            return []
        if not self._stop_errors:
            text = (
                f"Failed to stop the task, which may still be running; retrying: {failure.message}"
            )
            self._add(events.driver_message(now_ns, text))
        delay_s = doubled(0.5, _MAX_STOP_RETRY_S, self._stop_errors)
        self._kill_error = failure.message
        self._stop_errors += 1
        self._permanent_stop_errors += not failure.temporary
        return [StartTimer(delay_ns=int(delay_s * SECOND))]

    def _on_timer(self, now_ns: int) -> list[Instruction]:
        if self.phase is Phase.STOPPING and self._stop_errors:
            return self._stop()
        if self.phase is Phase.BACKOFF:
            return self._prepare()
        if self.phase is Phase.DRAINING:
            return self._end_drain(now_ns)
        return []

    def _on_restart(self, restart: Restart, now_ns: int) -> list[Instruction]:
        if self._kill is not None and self.phase is not Phase.DEAD:
            return []
        if self.phase is Phase.DEAD:
            return self._revive(restart, now_ns) if restart.revive else []
        if self.phase is Phase.WAITING or (restart.failed and self.phase is not Phase.RUNNING):
            return []
        self._add(events.restart_signaled(now_ns, restart.reason))
        match self.phase:
            case Phase.RUNNING:
                self._restart = restart
                return self._leave()
            case Phase.LAUNCHING | Phase.RECOVERING:
                self._restart = restart
                return []
            case Phase.BACKOFF:
                next_steps = self._wait_for_turn() if restart.revive else self._prepare()
                return [CancelTimer(), *next_steps]
            case _:
                return []

    def _revive(self, restart: Restart, now_ns: int) -> list[Instruction]:
        self._kill = None
        self._restart = None
        self._kill_error = ""
        self._set(history=RestartHistory())
        self._state(events.restart_signaled(now_ns, restart.reason), failed=False, finished_at=None)
        self._note_restart(now_ns, 0, "")
        return self._wait_for_turn()

    # -- the record -------------------------------------------------------------------------------

    def _add(self, event: TaskEvent) -> None:
        self._state(event)

    def _state(self, event: TaskEvent | None, **changes: object) -> None:
        if event is not None:
            changes["events"] = events.appended(self.state.events, event)
        self._set(state=msgspec.structs.replace(self.state, **changes))

    def _set(self, **changes: object) -> None:
        self.record = msgspec.structs.replace(self.record, **changes)
