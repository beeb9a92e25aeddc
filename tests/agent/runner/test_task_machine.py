"""The task state machine: its instructions, task events and invariants."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.drivers.base import DriverNetwork, ExitResult, TaskHandle
from nomadpy.agent.runner import events
from nomadpy.agent.runner import task_messages as messages
from nomadpy.agent.runner.task_machine import LIVE, Phase, TaskMachine, TaskSpec
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.task_failure import has_temporary_start_error, last_failure
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.runtime.entropy import SeededEntropy

SECOND = 1_000_000_000
NOW = 1_795_393_324_245_142_842
HANDLE = TaskHandle(driver="x", task_id="a/t")


def new(attempts: int = 0, mode: str = "fail", **spec: Any) -> TaskMachine:
    policy = RestartPolicy(attempts=attempts, delay=15 * SECOND, interval=1800 * SECOND, mode=mode)
    spec.setdefault("restart_policy", policy)
    return TaskMachine(TaskSpec(**spec), TaskMachine.fresh(NOW), SeededEntropy(1))


def running(**spec: Any) -> TaskMachine:
    machine = new(**spec)
    for event in (messages.Allowed(), messages.Prepared(), messages.Launched(handle=HANDLE)):
        machine.handle(event, NOW)
    return machine


def exited(code: int = 0, signal: int = 0) -> messages.Exited:
    return messages.Exited(result=ExitResult(exit_code=code, signal=signal))


def leave(machine: TaskMachine, event: messages.Event) -> list[messages.Instruction]:
    """Return the instructions that follow a stop request once the hooks are ready."""
    assert machine.handle(event, NOW) == [messages.BeforeStop()]
    return machine.handle(messages.ReadyToStop(), NOW)


def shape(machine: TaskMachine) -> list[str]:
    return [event.type for event in machine.state.events or []]


def test_a_start_goes_through_preparing_and_launching() -> None:
    machine = new()
    assert machine.handle(messages.Allowed(), NOW) == [messages.Prepare()]
    assert machine.handle(messages.Prepared(), NOW) == [messages.Launch()]
    assert machine.record.launching
    assert machine.record.attempt == 1
    assert machine.handle(messages.Launched(handle=HANDLE), NOW) == [messages.Watch()]
    assert machine.state.state == "running"
    assert machine.state.started_at == "2026-11-23T00:22:04.245142842Z"
    assert not machine.record.launching


def test_an_exit_without_restarts_fails_with_the_recorded_messages() -> None:
    machine = running()
    assert machine.handle(exited(3), NOW) == [messages.Discard()]
    assert machine.state.state == "dead"
    assert machine.state.failed
    terminated, last = (machine.state.events or [])[-2:]
    assert terminated.display_message == "Exit Code: 3"
    assert terminated.details == {"exit_code": "3", "oom_killed": "false", "signal": "0"}
    assert last.display_message == "Policy allows no restarts"
    assert last.details == {"fails_task": "true", "restart_reason": "Policy allows no restarts"}
    assert last.fails_task


def test_a_successful_batch_task_is_dead_but_not_failed() -> None:
    machine = running(restart_on_success=False)
    machine.handle(exited(0), NOW)
    assert (machine.state.state, machine.state.failed) == ("dead", False)
    assert shape(machine)[-1] == "Terminated"


def test_restart_jitter_is_at_most_a_quarter_of_the_delay() -> None:
    machine = running(attempts=2)
    discard, timer = machine.handle(exited(1), NOW)
    assert discard == messages.Discard()
    assert isinstance(timer, messages.StartTimer)
    assert 15 * SECOND <= timer.delay_ns <= 18.75 * SECOND
    assert (machine.state.state, machine.state.restarts) == ("pending", 1)
    assert machine.handle(messages.TimerFired(), NOW) == [messages.Prepare()]


def test_a_failed_stop_is_reported_once_while_the_task_still_runs():
    machine = running()
    leave(machine, messages.Kill())
    for _ in range(3):
        machine.handle(messages.StopFailed(message="Docker is down"), NOW)
    assert (machine.state.state, shape(machine)[-2:]) == ("running", ["Killing", "Driver"])
    assert (
        "may still be running; retrying: Docker is down" in machine.state.events[-1].display_message
    )


def test_a_user_restart_emits_the_recorded_events() -> None:
    machine = running()
    stop = leave(machine, messages.Restart(reason="User requested task to restart"))
    assert stop == [messages.Stop(signal="SIGINT", timeout_ns=5 * SECOND)]
    assert machine.handle(exited(130, 2), NOW) == [messages.Discard(), messages.Prepare()]
    machine.handle(messages.Prepared(), NOW)
    machine.handle(messages.Launched(handle=HANDLE), NOW)
    tail = (machine.state.events or [])[-4:]
    assert [e.type for e in tail] == ["Restart Signaled", "Terminated", "Restarting", "Started"]
    assert tail[1].display_message == "Exit Code: 130, Signal: 2"
    assert tail[2].display_message == "Task restarting in 0s"
    assert tail[2].details == {"restart_reason": "", "start_delay": "0"}
    assert machine.state.restarts == 1


def test_a_kill_emits_the_recorded_events() -> None:
    machine = running()
    assert leave(machine, messages.Kill()) == [
        messages.Stop(signal="SIGINT", timeout_ns=5 * SECOND)
    ]
    machine.handle(exited(130, 2), NOW)
    killing, _, killed = (machine.state.events or [])[-3:]
    assert killing.display_message == "Sent interrupt. Waiting 5s before force killing"
    assert killing.details == {"kill_timeout": "5s"}
    assert killed.display_message == "Task successfully killed"
    assert (machine.state.state, machine.state.failed) == ("dead", False)


def test_a_kill_during_launch_is_deferred_until_the_task_runs() -> None:
    machine = new()
    machine.handle(messages.Allowed(), NOW)
    machine.handle(messages.Prepared(), NOW)
    assert machine.handle(messages.Kill(), NOW) == []
    out = machine.handle(messages.Launched(handle=HANDLE), NOW)
    assert out == [messages.Watch(), messages.BeforeStop()]
    (stop,) = machine.handle(messages.ReadyToStop(), NOW)
    assert isinstance(stop, messages.Stop)


def test_a_kill_while_preparing_cancels_it() -> None:
    machine = new()
    machine.handle(messages.Allowed(), NOW)
    assert machine.handle(messages.Kill(), NOW) == [messages.CancelPrepare()]
    assert machine.phase is Phase.DEAD
    assert machine.handle(messages.Prepared(), NOW) == []


def test_a_kill_during_a_restart_ends_the_task() -> None:
    for ready in (False, True):
        machine = running()
        machine.handle(messages.Restart(reason="r"), NOW)
        if ready:
            machine.handle(messages.ReadyToStop(), NOW)
        assert machine.handle(messages.Kill(), NOW) == []
        machine.handle(exited(130, 2), NOW)
        assert machine.phase is Phase.DEAD


def test_a_task_that_exits_during_pre_stop_hooks_is_not_stopped_again() -> None:
    machine = running()
    machine.handle(messages.Kill(), NOW)
    assert machine.handle(exited(0), NOW) == [messages.Discard()]
    assert machine.handle(messages.ReadyToStop(), NOW) == []
    assert machine.phase is Phase.DEAD


def test_a_no_delay_kill_during_pre_stop_hooks_skips_shutdown_delay() -> None:
    machine = running(shutdown_delay_ns=30 * SECOND)
    machine.handle(messages.Kill(), NOW)
    assert machine.handle(messages.Kill(no_delay=True), NOW) == []
    (stop,) = machine.handle(messages.ReadyToStop(), NOW)
    assert isinstance(stop, messages.Stop)


def test_only_a_running_task_is_signaled_and_records_an_event() -> None:
    machine = new()
    assert machine.handle(messages.Signal(signal="SIGHUP"), NOW) == []
    machine = running()
    assert machine.handle(messages.Signal(signal="SIGHUP"), NOW) == [
        messages.SendSignal(signal="SIGHUP")
    ]
    assert shape(machine)[-1] == "Signaling"


def test_the_network_that_a_driver_reports_is_known_while_the_task_runs() -> None:
    machine = new()
    machine.handle(messages.Allowed(), NOW)
    machine.handle(messages.Prepared(), NOW)
    network = DriverNetwork(ip="172.17.0.2", ports={"http": 80})
    machine.handle(messages.Launched(handle=HANDLE, network=network), NOW)
    restored = TaskMachine(machine.spec, machine.record, SeededEntropy(1))
    restored.begin()
    restored.handle(messages.Recovered(handle=HANDLE), NOW)
    assert restored.record.network == network
    restored.handle(exited(0), NOW)
    assert restored.record.network is None


def test_shutdown_delay_holds_the_signal_back_until_it_is_skipped() -> None:
    machine = running(shutdown_delay_ns=30 * SECOND)
    assert leave(machine, messages.Kill()) == [messages.StartTimer(delay_ns=30 * SECOND)]
    assert machine.phase is Phase.DRAINING
    cancel, stop = machine.handle(messages.Kill(no_delay=True), NOW)
    assert cancel == messages.CancelTimer()
    assert isinstance(stop, messages.Stop)
    assert "Skipping shutdown delay" in shape(machine)


def test_only_recoverable_start_errors_are_retried() -> None:
    for recoverable, phase in ((False, Phase.DEAD), (True, Phase.BACKOFF)):
        machine = new(attempts=2)
        machine.handle(messages.Allowed(), NOW)
        machine.handle(messages.Prepared(), NOW)
        machine.handle(messages.LaunchFailed(message="no such image", recoverable=recoverable), NOW)
        assert machine.phase is phase
        assert "Driver Failure" in shape(machine)
        assert machine.state.failed is not recoverable
    reasons = [e.restart_reason for e in machine.state.events or []]
    assert "Restart within policy" in reasons


def test_a_restored_task_is_recovered_and_keeps_its_start_time() -> None:
    before = running()
    machine = TaskMachine(before.spec, before.record, SeededEntropy(1))
    assert machine.begin() == [messages.Recover(handle=HANDLE)]
    assert machine.handle(messages.Recovered(handle=HANDLE), NOW + SECOND) == [messages.Watch()]
    assert machine.state.started_at == before.state.started_at


def test_a_restored_task_that_is_gone_waits_for_its_turn_again() -> None:
    before = running()
    machine = TaskMachine(before.spec, before.record, SeededEntropy(1))
    machine.begin()
    assert machine.handle(messages.RecoverFailed(message="gone"), NOW) == [messages.Discard()]
    assert machine.phase is Phase.WAITING
    assert machine.record.handle is None
    assert machine.state.restarts == 0


def test_an_unconfirmed_start_is_recovered_by_id() -> None:
    before = new()
    before.handle(messages.Allowed(), NOW)
    before.handle(messages.Prepared(), NOW)
    machine = TaskMachine(before.spec, before.record, SeededEntropy(1))
    assert machine.begin() == [messages.Recover(handle=None)]
    assert machine.handle(messages.Recovered(handle=HANDLE), NOW) == [messages.Watch()]
    assert (machine.state.state, machine.record.handle, machine.record.launching) == (
        "running",
        HANDLE,
        False,
    )
    assert shape(machine)[-1] == "Started"
    lost = TaskMachine(before.spec, before.record, SeededEntropy(1))
    lost.begin()
    assert lost.handle(messages.RecoverFailed(message="unknown"), NOW) == []
    assert (lost.phase, lost.record.launching) == (Phase.WAITING, False)
    assert "Driver" not in shape(lost)


def test_a_dead_task_is_revived_only_when_all_are_restarted() -> None:
    machine = running(restart_on_success=False)
    machine.handle(exited(0), NOW)
    machine.handle(messages.Restart(reason="one"), NOW)
    assert machine.phase is Phase.DEAD
    machine.handle(messages.Restart(reason="all", revive=True), NOW)
    assert machine.phase is Phase.WAITING
    assert machine.state.state == "pending"
    assert machine.state.finished_at is None


def test_only_the_newest_ten_events_are_kept() -> None:
    machine = running()
    for number in range(30):
        machine.handle(messages.Note(event=events.setup(NOW + number, str(number))), NOW)
    assert [e.message for e in machine.state.events or []] == [str(n) for n in range(20, 30)]


@pytest.mark.parametrize(
    ("event", "display"),
    [
        (events.killing(1, 0), "Sent interrupt"),
        (events.killing(1, 5, "because"), "Killing task: because"),
        (events.restarting(1, 15 * SECOND, "Restart within policy"), "Task restarting in 15s"),
        (events.restarting(1, 1_006_234_326, ""), "Task restarting in 1s"),
        (events.restarting(1, 90 * SECOND, "why"), "why - Task restarting in 1m30s"),
        (
            events.terminated(1, ExitResult(exit_code=137, signal=9, oom_killed=True)),
            'Exit Code: 137, Signal: 9, Exit Message: "OOM Killed"',
        ),
        (events.sibling_failed(1, "db"), 'Task\'s sibling "db" failed'),
        (events.driver_failure(1, ""), "Failed to start task"),
    ],
)
def test_events_have_the_messages_that_clients_expect(event: TaskEvent, display: str) -> None:
    assert event.display_message == display


ANY_EVENT = st.one_of(
    st.just(messages.Allowed()),
    st.just(messages.Prepared()),
    st.builds(messages.PrepareFailed, message=st.just("x"), recoverable=st.booleans()),
    st.just(messages.Launched(handle=HANDLE)),
    st.builds(messages.LaunchFailed, message=st.just("x"), recoverable=st.booleans()),
    st.just(messages.Recovered(handle=HANDLE)),
    st.just(messages.RecoverFailed(message="x")),
    st.builds(exited, st.sampled_from([0, 1]), st.sampled_from([0, 9])),
    st.just(messages.StopFailed(message="x")),
    st.just(messages.TimerFired()),
    st.just(messages.ReadyToStop()),
    st.just(messages.Signal(signal="SIGHUP")),
    st.builds(messages.Kill, no_delay=st.booleans()),
    st.builds(messages.Restart, reason=st.just("r"), revive=st.booleans()),
)


@given(
    sequence=st.lists(ANY_EVENT, max_size=40),
    attempts=st.integers(0, 3),
    mode=st.sampled_from(["fail", "delay"]),
    on_success=st.booleans(),
    delay=st.sampled_from([0, SECOND]),
)
def test_invariants_hold_for_any_event_sequence(
    sequence: list[messages.Event], attempts: int, mode: str, on_success: bool, delay: int
) -> None:
    machine = new(attempts, mode, restart_on_success=on_success, shutdown_delay_ns=delay)
    now, has_failed_stop = NOW, False
    for event in sequence:
        now += SECOND
        previous: TaskState = machine.state
        phase = machine.phase
        out = machine.handle(event, now)
        # A task launches only from the preparing phase, so never twice concurrently.
        assert (messages.Launch() in out) == (
            phase is Phase.PREPARING and machine.phase is Phase.LAUNCHING
        )
        # Hooks always run before a stop.
        if any(isinstance(instruction, messages.Stop) for instruction in out):
            is_retry = phase is Phase.STOPPING and has_failed_stop
            assert is_retry or phase in (Phase.LEAVING, Phase.DRAINING)
        has_failed_stop = phase is Phase.STOPPING and (
            has_failed_stop or isinstance(event, messages.StopFailed)
        )
        # The reported state matches the phase.
        live = machine.phase in LIVE
        assert (machine.state.state == "running") == live
        assert (machine.state.state == "dead") == (machine.phase is Phase.DEAD)
        assert live == (machine.record.handle is not None)
        assert machine.record.launching == (machine.phase is Phase.LAUNCHING)
        # A dead task stays dead unless it is revived.
        if previous.state == "dead" and machine.state.state != "dead":
            assert isinstance(event, messages.Restart)
            assert event.revive
        assert len(machine.state.events or []) <= events.MAX_EVENTS
        # A restarted agent can restore any stored record.
        restored = TaskMachine(machine.spec, machine.record, SeededEntropy(2))
        assert restored.phase in (Phase.WAITING, Phase.RECOVERING, Phase.DEAD)


def test_a_restart_waits_for_the_shutdown_delay_unless_the_task_failed() -> None:
    machine = running(shutdown_delay_ns=SECOND)
    assert leave(machine, messages.Restart(reason="asked")) == [
        messages.StartTimer(delay_ns=SECOND)
    ]
    (stop,) = machine.handle(messages.TimerFired(), NOW)
    assert isinstance(stop, messages.Stop)
    assert machine.handle(exited(), NOW)[-1] == messages.Prepare()
    failed = running(shutdown_delay_ns=SECOND)
    assert leave(failed, messages.Restart(reason="check", failed=True)) == [stop]


@pytest.mark.parametrize("request_", [messages.Kill(), messages.Restart(reason="asked")])
def test_only_repeated_permanent_errors_skip_the_kill_signal_and_timeout(request_):
    machine = running(kill_signal="SIGTERM", kill_timeout_ns=30 * SECOND)
    graceful = leave(machine, request_)
    for temporary in [True] * 20 + [False] * 2:
        (timer,) = machine.handle(messages.StopFailed(message="down", temporary=temporary), NOW)
        assert isinstance(timer, messages.StartTimer)
        assert machine.handle(messages.TimerFired(), NOW) == graceful
    machine.handle(messages.StopFailed(message="unknown signal"), NOW)
    assert machine.handle(messages.TimerFired(), NOW)[0].signal == "SIGKILL"
    assert machine.handle(exited(), NOW)[0] == messages.CancelTimer()


def test_a_task_that_exits_during_shutdown_delay_restarts_immediately() -> None:
    machine = running(shutdown_delay_ns=SECOND)
    leave(machine, messages.Restart(reason="asked"))
    assert machine.handle(exited(), NOW) == [
        messages.CancelTimer(),
        messages.Discard(),
        messages.Prepare(),
    ]


@pytest.mark.parametrize("code", [0, 143])
def test_interrupted_work_runs_again_without_using_up_the_restart_policy(code):
    machine = running(attempts=0, restart_on_success=False)
    history = machine.record.history
    result = ExitResult(exit_code=code, interrupted=True)
    assert machine.handle(messages.Exited(result=result), NOW) == [messages.Discard()]
    assert (machine.state.state, machine.state.failed, machine.record.history) == (
        "pending",
        False,
        history,
    )
    assert shape(machine)[-2:] == ["Terminated", "Restarting"]
    assert machine.handle(messages.Allowed(), NOW) == [messages.Prepare()]


def test_interrupted_work_fails_if_it_must_not_run_again():
    machine = running(attempts=0, restart_on_success=False)
    machine.spec = msgspec.structs.replace(machine.spec, restart_on_interruption=False)
    machine.handle(messages.Exited(result=ExitResult(interrupted=True)), NOW)
    assert (machine.state.state, machine.state.failed) == ("dead", True)


@pytest.mark.parametrize("tolerates_oom", [False, True])
def test_a_batch_task_that_lost_a_process_to_the_oom_killer_fails(tolerates_oom):
    machine = running(restart_on_success=False, tolerates_oom=tolerates_oom)
    machine.handle(messages.Exited(result=ExitResult(child_oom_killed=True)), NOW)
    assert (machine.state.state, machine.state.failed) == ("dead", not tolerates_oom)
    if not tolerates_oom:
        assert "code 0, but a process ran out of memory" in last_failure(machine.state).text


@pytest.mark.parametrize(
    ("failure", "is_temporary"),
    [
        (messages.PrepareFailed(message="no leader", recoverable=True), True),
        (messages.PrepareFailed(message="slow pull", recoverable=True, by_driver=True), True),
        (messages.PrepareFailed(message="invalid template", recoverable=False), False),
        (messages.LaunchFailed(message="Docker is down", recoverable=True), True),
        (messages.LaunchFailed(message="timed out", recoverable=True, remains=True), False),
    ],
)
def test_only_a_start_that_executed_nothing_and_may_work_later_is_temporary(failure, is_temporary):
    machine = new()
    machine.handle(messages.Allowed(), NOW)
    if isinstance(failure, messages.LaunchFailed):
        machine.handle(messages.Prepared(), NOW)
    machine.handle(failure, NOW)
    assert machine.state.failed
    assert has_temporary_start_error(machine.state) == is_temporary
