"""Determine from its events whether an allocation is downloading an image or an artifact.

Downloads have their own timeouts, which the client enforces, so they do not count against health or progress deadlines.
"""

from __future__ import annotations

from collections.abc import Mapping

from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState

IMAGE = "its image"
ARTIFACTS = "its artifacts"


def fetched(event: TaskEvent) -> str:
    """What an event says is being fetched; "" when it is about something else."""
    if event.type == "Downloading Artifacts":
        return ARTIFACTS
    if event.type == "Driver" and event.driver_message.startswith("Downloading image"):
        return IMAGE
    return ""


def fetch_began(states: Mapping[str, TaskState] | None) -> tuple[int, str]:
    """Return when the tasks began to fetch (unix ns) and what, or (0, "") when none waits for that.

    Only the time before a task's first start counts: a task that restarts has no right to more time.
    """
    downloads = [
        (began, subject)
        for state in (states or {}).values()
        if state.state == "pending" and not state.restarts
        for began, subject in [_of_task(state.events or [])]
        if subject
    ]
    return min(downloads, default=(0, ""))


def _of_task(events: list[TaskEvent]) -> tuple[int, str]:
    """The beginning of the unbroken row of such events that ends the list."""
    subject = fetched(events[-1]) if events else ""
    if not subject:
        return 0, ""
    began = events[-1].time
    for event in reversed(events):
        if not fetched(event):
            break
        began = event.time
    return began, subject


def fetch_of(alloc: Allocation) -> tuple[int, str]:
    """`fetch_began` of an allocation that its node can be asked about."""
    if alloc.client_status != "pending" or alloc.desired_status != "run":
        return 0, ""
    return fetch_began(alloc.task_states)
