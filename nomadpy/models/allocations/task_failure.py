"""Find the root cause of a task's failure in its events. The servers and the CLI both use these descriptions.

Descriptions never include task output, because they are stored and sent to webhooks.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.health_events import OUT_OF_RETRIES

HOST_SHORTAGE = "its host ran short of memory"
RAISE_MEMORY = "raise memory or memory_max in the task's resources"
RAISE_MEM_LIMIT = "raise the service's mem_limit"
CHILD_OOM_DETAIL = "child_oom_killed"
"""Present in the exit event of a task that outlived a process that was killed for lack of memory."""
TOLERATE_OOM_KEY = "nomadpy_tolerate_oom"
"""The meta key with which a task that runs to completion succeeds although such a process was killed."""
TEMPORARY_DETAIL = "temporary"
"""Present in the event of a start that did not execute anything, and may work later or on another node."""
NO_GRANT = "On this node, the stack has no grant for "
SILENT_WORKER = "The worker did not respond within "
_START_ERRORS = frozenset(
    ("Driver Failure", "Setup Failure", "Task hook failed", "Failed Validation")
)
_CAUSED_BY_OTHERS = frozenset(("Sibling Task Failed", "Leader Task Dead", "Main Tasks Dead"))
_NOT_A_FAILURE = ("", "Interrupted by the host")
"""Restart reasons that do not count against the restart policy."""
VOLUME_CONFLICT_DETAIL = "volume_conflict"
_MISSING_INPUT = re.compile(r"Templates are waiting for |Missing: ")
_CHECK_RESTART = re.compile(r'healthcheck: check "(?P<name>.*)" unhealthy', re.DOTALL)
_RESIZE = re.compile(r'Resize of task "(?P<name>.*?)" \((?P<why>.*)\) not passing by .*', re.DOTALL)
_CHECK = re.compile(
    r'(?:Check|Health check of task) "(?P<name>.*?)"(?: \((?P<result>.*)\))?'
    rf"(?: of a service)? (?:is failing|has not passed yet|{OUT_OF_RETRIES}|not passing by .*)",
    re.DOTALL,
)
_MEMORY_LIMIT = re.compile(r"memory (?:limit of|\(limit:) ([\d.]+ ?\w+)")
"""As the exec and container drivers report it."""
_SIGNALS = {
    1: "SIGHUP",
    2: "SIGINT",
    3: "SIGQUIT",
    4: "SIGILL",
    6: "SIGABRT",
    7: "SIGBUS",
    8: "SIGFPE",
    9: "SIGKILL",
    11: "SIGSEGV",
    13: "SIGPIPE",
    15: "SIGTERM",
}


class Failure(NamedTuple):
    """A failure. `text` completes a sentence that starts with the task's name, and `time_ns` is by the client's clock.

    `ran` is whether the task had started, so that it may have written to stderr.
    """

    text: str
    time_ns: int
    ran: bool


def last_failure(state: TaskState) -> Failure | None:
    """Return the task's most recent failure, even if it has been restarted since.

    Requested stops and restarts are not failures, and neither is being stopped because another task failed.
    """
    events = state.events or []
    if state.failed:
        return _cause(events)
    for position in reversed(range(len(events))):
        event = events[position]
        if event.type in _START_ERRORS:
            return _cause(events[: position + 1])
        if event.type == "Restarting" and event.restart_reason not in _NOT_A_FAILURE:
            return _cause(events[:position])
    return None


def memory_problem(state: TaskState) -> str:
    """Describe an OOM kill of any process since the task's last start, or return "". Run results store this text."""
    events = [event for event in state.events or () if event.type in ("Started", "Terminated")]
    if not events or events[-1].type != "Terminated":
        return ""
    return _killed_process(events[-1])


def _killed_process(exited: TaskEvent) -> str:
    details = exited.details or {}
    message = exited.message
    # An older client reports a killed child only in the message.
    limit = _MEMORY_LIMIT.search(message)
    if not (limit or CHILD_OOM_DETAIL in details or details.get("oom_killed") == "true"):
        return ""
    if HOST_SHORTAGE in message:
        return f"a process was killed because {HOST_SHORTAGE}"
    if limit is None:
        return "a process ran out of memory (OOM killed)"
    advice = RAISE_MEM_LIMIT if RAISE_MEM_LIMIT in message else RAISE_MEMORY
    return f"a process ran out of memory (OOM killed) at the limit of {limit[1]}; {advice}"


def has_temporary_start_error(state: TaskState) -> bool:
    """Whether a start of the task failed for a reason that may pass."""
    return any(TEMPORARY_DETAIL in (event.details or ()) for event in state.events or ())


def awaits_volume_choice(state: TaskState) -> bool:
    """Whether a task cannot start until a person has resolved a volume's conflict."""
    if state.state != "pending" or not state.events:
        return False
    return VOLUME_CONFLICT_DETAIL in (state.events[-1].details or {})


def missing_input(state: TaskState) -> Failure | None:
    """Return what a pending task is waiting for."""
    if state.state != "pending" or not state.events:
        return None
    newest = state.events[-1]
    if failure := _missing_grant(newest):
        return failure
    if conflict := (newest.details or {}).get(VOLUME_CONFLICT_DETAIL):
        return Failure(f"cannot start: {conflict}", newest.time, ran=False)
    match = _MISSING_INPUT.match(newest.display_message)
    if match is None:
        return None
    inputs = newest.display_message[match.end() :]
    return Failure(f"is waiting for template input {inputs}", newest.time, ran=False)


def _missing_grant(event: TaskEvent) -> Failure | None:
    if not event.display_message.startswith(NO_GRANT):
        return None
    accesses = event.display_message.removeprefix(NO_GRANT)
    return Failure(f"needs `nomadpy stack grant` for {accesses}", event.time, ran=False)


def failing_check(event: TaskEvent, *, with_result: bool) -> str:
    """Describe the failing health check that an event reports, or return "" for other events.

    with_result: include the check's result. For a script check, that is the script's output.
    """
    match = _CHECK.fullmatch(event.display_message)
    if match is None:
        return ""
    if not event.display_message.startswith("Check"):
        return f'the image health check of task "{match["name"]}" is failing'
    result = f" ({match['result']})" if with_result and match["result"] else ""
    return f'health check "{match["name"]}" is failing{result}'


def failed_resize(event: TaskEvent) -> str:
    """Describe the resize that an event reports as having missed its deadline, or return "" for other events."""
    match = _RESIZE.fullmatch(event.display_message)
    return f'task "{match["name"]}" could not be resized: {match["why"]}' if match else ""


def _cause(events: Sequence[TaskEvent]) -> Failure | None:
    """Return why the last attempt in these events ended."""
    exited: TaskEvent | None = None
    for event in reversed(events):
        if event.type == "Started" or (exited is not None and event.type == "Restarting"):
            break
        if event.type in _CAUSED_BY_OTHERS:
            return None
        if event.type in _START_ERRORS and exited is None:
            if (position := events.index(event)) and (
                cause := _missing_grant(events[position - 1])
            ):
                return cause
            error = event.display_message.removeprefix("failed to start task: ")
            error = error.rpartition("unable to start container process: ")[2].removesuffix(
                ": unknown"
            )
            return Failure(f"failed to start: {error}", event.time, ran=False)
        if event.type == "Killing" and (reason := (event.details or {}).get("kill_reason")):
            return Failure(f"was killed: {reason}", event.time, ran=True)
        if event.type == "Restart Signaled" and (
            check := _CHECK_RESTART.fullmatch(event.display_message)
        ):
            return Failure(f'failed health check "{check["name"]}"', event.time, ran=True)
        if event.type == "Restart Signaled" and event.display_message.startswith(SILENT_WORKER):
            return Failure(event.display_message.removeprefix("The worker "), event.time, ran=True)
        if event.type == "Terminated" and exited is None:
            exited = event
    return None if exited is None else Failure(exit_text(exited), exited.time, ran=True)


def exit_text(event: TaskEvent) -> str:
    """Describe an exit event, completing a sentence that starts with the task's name."""
    if (event.details or {}).get("oom_killed") == "true":
        if HOST_SHORTAGE in event.message:
            return f"was killed because {event.message[event.message.index(HOST_SHORTAGE) :]}"
        text = "ran out of memory (OOM killed)"
        if limit := _MEMORY_LIMIT.search(event.message):
            advice = (
                RAISE_MEM_LIMIT
                if RAISE_MEM_LIMIT in event.message
                else "raise memory or memory_max in its resources block"
            )
            text += f" at its limit of {limit[1]}; {advice}"
        return text
    if not event.exit_code and CHILD_OOM_DETAIL in (event.details or ()):
        return f"exited with code 0, but {_killed_process(event)}"
    detail = f": {event.message}" if event.message else ""
    if event.signal:
        name = f" ({_SIGNALS[event.signal]})" if event.signal in _SIGNALS else ""
        return f"was killed by signal {event.signal}{name}{detail}"
    if not event.exit_code and not detail:
        return "exited with code 0, but it must keep running"
    return f"exited with code {event.exit_code}{detail}"
