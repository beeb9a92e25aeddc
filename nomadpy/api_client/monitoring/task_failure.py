"""Reports failing tasks in API responses, with the same descriptions that the servers use for job health."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from nomadpy.models.allocations.task_failure import Failure

Row = dict[str, Any]


class TaskFailure(NamedTuple):
    """A failing task. `text` completes a sentence that starts with its name, and `ran` is whether it had started."""

    alloc_id: str
    task: str
    text: str
    ran: bool

    @property
    def line(self) -> str:
        """The whole sentence."""
        return f'Task "{self.task}" of allocation "{self.alloc_id[:8]}" {self.text}'


def failure_of(state: Row) -> Failure | None:
    """Return a task's most recent failure or missing input, even if it has been restarted since."""
    events = state.get("Events") or []
    if not events or (state.get("State") == "running" and not state.get("Restarts")):
        return None
    # Imported here to keep the models out of the CLI's startup time.
    import msgspec

    from nomadpy.models.allocations.allocation import TaskState
    from nomadpy.models.allocations.task_failure import last_failure, missing_input

    fields = {
        "State": state.get("State", ""),
        "Failed": bool(state.get("Failed")),
        "Events": events,
    }
    typed = msgspec.convert(fields, TaskState)
    if typed.state == "dead" and not typed.failed:
        return None
    return missing_input(typed) or last_failure(typed)


def reason(state: Row) -> str:
    """Return why a task failed or cannot start, or "" if it is running, succeeded, or is still pending."""
    started = any(event["Type"] == "Started" for event in (state.get("Events") or [])[-1:])
    failure = None if started or state.get("State") == "running" else failure_of(state)
    return "" if failure is None else failure.text.removeprefix("failed to start: ")


def task_failures(allocs: Iterable[Row]) -> Iterator[TaskFailure]:
    """Yield each failing task in these allocations or stubs."""
    for alloc in allocs:
        if alloc.get("ClientStatus") == "complete":
            continue  # stopped intentionally or completed
        for task, state in sorted((alloc.get("TaskStates") or {}).items()):
            if failure := failure_of(state):
                yield TaskFailure(alloc["ID"], task, failure.text, failure.ran)


def troubles(allocs: Iterable[Row]) -> list[str]:
    """Return one line for each task that is down because of a failure."""
    return [
        failure.line
        for alloc in allocs
        for failure in task_failures([alloc])
        if alloc["TaskStates"][failure.task].get("State") != "running"
    ]


def health_notes(allocs: Iterable[Row]) -> Iterator[str]:
    """Yield why running allocations are not healthy. A failing check is not a verdict until the deadline passes."""
    for alloc in allocs:
        name = f'Allocation "{alloc["ID"][:8]}"'
        for state in (alloc.get("TaskStates") or {}).values():
            if state.get("State") != "running" or not state.get("Events"):
                continue
            newest = state["Events"][-1]
            if (alloc.get("DeploymentStatus") or {}).get("Healthy") is False:
                verdicts = [
                    event for event in state["Events"] if event["Type"] == "Alloc Unhealthy"
                ]
                newest = verdicts[-1] if verdicts else newest
            text = newest.get("DisplayMessage") or ""
            if newest["Type"] == "Alloc Unhealthy":
                yield f"{name} is unhealthy: {text}"
            elif newest["Type"] == "Task hook message" and text.startswith("Check "):
                yield f"{name} is not healthy yet: {text.removesuffix(' has not passed yet')}"
