"""Constructors for task events, with the messages that Nomad's API clients expect.

Types, details and messages come from Nomad's documentation and from recordings of Nomad. Times are Unix
nanoseconds. `Details` repeats the event's fields as strings, because older API clients read them there.
"""

from collections.abc import Mapping

import msgspec

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.hcl.durations import format_duration
from nomadpy.models.allocations.allocation import TaskEvent
from nomadpy.models.allocations.task_failure import CHILD_OOM_DETAIL, TEMPORARY_DETAIL
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.units import SECOND

MAX_EVENTS = 10

WITHIN_POLICY = "Restart within policy"


def appended(events: list[TaskEvent] | None, event: TaskEvent) -> list[TaskEvent]:
    """Return the list with the event appended, keeping MAX_EVENTS.

    Those are the latest ones, except that the last report of unsaved data stays, because it is what protects that data.
    """
    everything = [*(events or []), event]
    latest = everything[-MAX_EVENTS:]
    reports = [row for row in everything if row.type == UNSAVED_DATA_EVENT]
    if reports and reports[-1] not in latest:
        latest[0] = reports[-1]
    return latest


def received(now_ns: int) -> TaskEvent:
    """The client received the task."""
    return _event("Received", now_ns, "Task received by client")


def setup(now_ns: int, message: str) -> TaskEvent:
    """A step before the start, e.g. `Building Task Directory`."""
    return _event("Task Setup", now_ns, message, {"message": message}, message=message)


def setup_failure(now_ns: int, error: str) -> TaskEvent:
    """The task could not be prepared."""
    return _event("Setup Failure", now_ns, error, {"setup_error": error}, setup_error=error)


def hook_failed(now_ns: int, message: str) -> TaskEvent:
    """A setup step failed and may be retried."""
    return _event("Task hook failed", now_ns, message, {"message": message}, message=message)


def temporary(event: TaskEvent) -> TaskEvent:
    """Mark the event of a failed start, so that the servers retry work that has not run."""
    details = {**(event.details or {}), TEMPORARY_DETAIL: "true"}
    return msgspec.structs.replace(event, details=details)


def hook_message(
    now_ns: int, message: str, kind: str = "", details: Mapping[str, str] | None = None
) -> TaskEvent:
    """A message from a hook, such as that it is waiting for servers. kind: the event type, if API clients know one."""
    return _event(
        kind or "Task hook message",
        now_ns,
        message,
        {"message": message, **(details or {})},
        message=message,
    )


def driver_failure(now_ns: int, error: str) -> TaskEvent:
    """The driver could not start the task."""
    text = error or "Failed to start task"
    return _event("Driver Failure", now_ns, text, {"driver_error": error}, driver_error=error)


def driver_message(now_ns: int, message: str) -> TaskEvent:
    """A message from the driver."""
    return _event("Driver", now_ns, message, {"driver_message": message}, driver_message=message)


def started(now_ns: int) -> TaskEvent:
    """The task started."""
    return _event("Started", now_ns, "Task started by client")


def terminated(now_ns: int, result: ExitResult) -> TaskEvent:
    """The task exited, on its own or after a signal."""
    text = f"Exit Code: {result.exit_code}"
    if result.signal:
        text += f", Signal: {result.signal}"
    causes = ("OOM Killed" if result.oom_killed else "", result.limits_met)
    message = result.error or ": ".join(filter(None, causes))
    if message:
        text += f', Exit Message: "{message}"'
    details = {
        "exit_code": str(result.exit_code),
        "oom_killed": str(result.oom_killed).lower(),
        "signal": str(result.signal),
    }
    if message:
        details["exit_message"] = message
    if result.child_oom_killed:
        details[CHILD_OOM_DETAIL] = "true"
    return _event(
        "Terminated",
        now_ns,
        text,
        details,
        exit_code=result.exit_code,
        signal=result.signal,
        message=message,
    )


def killing(now_ns: int, timeout_ns: int, reason: str = "") -> TaskEvent:
    """The kill signal is being sent."""
    wait = format_duration(timeout_ns)
    details = {"kill_timeout": wait}
    text = (
        f"Sent interrupt. Waiting {wait} before force killing" if timeout_ns else "Sent interrupt"
    )
    if reason:
        details["kill_reason"] = reason
        text = f"Killing task: {reason}"
    return _event("Killing", now_ns, text, details, kill_timeout=timeout_ns, kill_reason=reason)


def killed(now_ns: int, error: str = "") -> TaskEvent:
    """The task was stopped as requested."""
    details = {"kill_error": error} if error else {}
    text = (
        f"Task killed after an earlier attempt failed: {error}"
        if error
        else "Task successfully killed"
    )
    return _event("Killed", now_ns, text, details, kill_error=error)


def restarting(now_ns: int, delay_ns: int, reason: str) -> TaskEvent:
    """The task will be started again after delay_ns."""
    rounded_ns = round(delay_ns, -9 if delay_ns >= SECOND else -6)
    text = f"Task restarting in {format_duration(rounded_ns)}"
    if reason and reason != WITHIN_POLICY:
        text = f"{reason} - {text}"
    return _event(
        "Restarting",
        now_ns,
        text,
        {"restart_reason": reason, "start_delay": str(delay_ns)},
        restart_reason=reason,
        start_delay=delay_ns,
    )


def not_restarting(now_ns: int, reason: str) -> TaskEvent:
    """The restart policy is exhausted, so the task has failed."""
    return _event(
        "Not Restarting",
        now_ns,
        reason or "Task exceeded restart policy",
        {"fails_task": "true", "restart_reason": reason},
        fails_task=True,
        restart_reason=reason,
    )


def restart_signaled(now_ns: int, reason: str) -> TaskEvent:
    """A restart was requested."""
    return _event(
        "Restart Signaled",
        now_ns,
        reason or "Task signaled to restart",
        {"restart_reason": reason},
        restart_reason=reason,
    )


def signaling(now_ns: int, signal: str, reason: str = "") -> TaskEvent:
    """A signal is being sent to the task."""
    return _event("Signaling", now_ns, reason or "Task being sent a signal", {"signal": signal})


def sibling_failed(now_ns: int, sibling: str) -> TaskEvent:
    """Another task in the group failed, so this one must stop."""
    return _event(
        "Sibling Task Failed",
        now_ns,
        f'Task\'s sibling "{sibling}" failed',
        {"failed_sibling": sibling},
        failed_sibling=sibling,
    )


def leader_dead(now_ns: int) -> TaskEvent:
    """The group's leader exited, so this task must stop."""
    return _event("Leader Task Dead", now_ns, "Leader Task in Group dead")


def main_dead(now_ns: int) -> TaskEvent:
    """All main tasks exited, so this sidecar must stop."""
    return _event("Main Tasks Dead", now_ns, "Main tasks in the group died")


def reconnected(now_ns: int) -> TaskEvent:
    """The node reconnected after the servers marked it disconnected."""
    return _event("Reconnected", now_ns, "Client reconnected")


def shutdown_delay(now_ns: int, delay_ns: int) -> TaskEvent:
    """The kill signal is delayed."""
    text = f"Waiting for shutdown_delay of {format_duration(delay_ns)} before killing the task."
    return _event("Waiting for shutdown delay", now_ns, text, {"message": text}, message=text)


def skip_shutdown_delay(now_ns: int) -> TaskEvent:
    """The shutdown delay was skipped."""
    text = "Skipping shutdown_delay"
    return _event("Skipping shutdown delay", now_ns, text, {"message": text}, message=text)


def unhealthy(now_ns: int, reason: str) -> TaskEvent:
    """The allocation did not become healthy in time."""
    return _event("Alloc Unhealthy", now_ns, reason, {"message": reason}, message=reason)


def _event(
    kind: str,
    now_ns: int,
    display: str,
    details: dict[str, str] | None = None,
    *,
    message: str = "",
    fails_task: bool = False,
    restart_reason: str = "",
    setup_error: str = "",
    driver_error: str = "",
    driver_message: str = "",
    exit_code: int = 0,
    signal: int = 0,
    kill_reason: str = "",
    kill_timeout: int = 0,
    kill_error: str = "",
    start_delay: int = 0,
    failed_sibling: str = "",
) -> TaskEvent:
    return TaskEvent(
        type=kind,
        time=now_ns,
        display_message=without_errno(display),
        details=details or {},
        message=message,
        fails_task=fails_task,
        restart_reason=restart_reason,
        setup_error=setup_error,
        driver_error=driver_error,
        driver_message=driver_message,
        exit_code=exit_code,
        signal=signal,
        kill_reason=kill_reason,
        kill_timeout=kill_timeout,
        kill_error=kill_error,
        start_delay=start_delay,
        failed_sibling=failed_sibling,
    )
