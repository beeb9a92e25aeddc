"""Determine from its events whether an allocation is downloading an image or an artifact.

Downloads have their own timeouts, which the client enforces, so they do not count against health or progress deadlines.
"""

from collections.abc import Mapping

from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState

IMAGE = "its image"
ARTIFACTS = "its artifacts"
LOADING_IMAGE = "Loading image from the cluster"


def fetched(event: TaskEvent) -> str:
    """Return what an event reports as downloading, or "" for other events."""
    if event.type == "Downloading Artifacts":
        return ARTIFACTS
    if event.type == "Driver" and event.driver_message.startswith(
        ("Downloading image", LOADING_IMAGE)
    ):
        return IMAGE
    return ""


def fetch_began(states: Mapping[str, TaskState] | None) -> tuple[int, str]:
    """Return the current download's start time (Unix ns) and subject, or (0, "") if there is none.

    Only downloads before a task's first start count, so restarts do not extend deadlines.
    """
    downloads = [
        (started_ns, subject)
        for state in (states or {}).values()
        if state.state == "pending" and not state.restarts
        for started_ns, subject in [_task_download(state.events or [])]
        if subject
    ]
    return min(downloads, default=(0, ""))


def _task_download(events: list[TaskEvent]) -> tuple[int, str]:
    """Find the start of the trailing run of download events."""
    subject = fetched(events[-1]) if events else ""
    if not subject:
        return 0, ""
    started_ns = events[-1].time
    for event in reversed(events):
        if not fetched(event):
            break
        started_ns = event.time
    return started_ns, subject


def fetch_of(alloc: Allocation) -> tuple[int, str]:
    """Like `fetch_began`, but only for a pending allocation that should run."""
    if alloc.client_status != "pending" or alloc.desired_status != "run":
        return 0, ""
    return fetch_began(alloc.task_states)
