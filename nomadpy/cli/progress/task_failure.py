"""Finds a task's root cause in its events, such as "executable file 'x' not found" instead of "deployment failed"."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import Any

from nomadpy.cli.core.output import short

Row = dict[str, Any]

# Events that follow a failure or precede every start do not explain the cause.
_NO_REASON = frozenset(
    (
        "Received",
        "Task Setup",
        "Building Task Directory",
        "Restarting",
        "Not Restarting",
        "Killing",
        "Killed",
        "Signaling",
        "Restart Signaled",
        "Waiting for shutdown delay",
        "Skipping shutdown delay",
        "Downloading Artifacts",
        "Driver",
        "Template Inputs Changed",
    )
)
_WELL = frozenset(("Started", "Running", "Reconnected"))
_OF_OTHERS = frozenset(("Sibling Task Failed", "Leader Task Dead", "Main Tasks Dead"))
"""Events that mean the task was stopped because of another task, which has the root cause."""


def reason(state: Row) -> str:
    """Return why a task failed or cannot start, or "" if it is running, succeeded, or is still pending."""
    events = sorted(state.get("Events") or [], key=lambda one: -int(one["Time"]))
    if state.get("Failed"):
        for event in itertools.takewhile(lambda one: one["Type"] not in _WELL, events):
            if event["Type"] in _OF_OTHERS:
                return ""
            if event["Type"] == "Killing" and (
                why := (event.get("Details") or {}).get("kill_reason")
            ):
                return str(why)
    for event in events:
        if event["Type"] in _NO_REASON:
            continue
        if event["Type"] in _WELL and not state.get("Failed"):
            return ""
        if event["Type"] == "Terminated" and not (event.get("ExitCode") or event.get("Signal")):
            return ""
        if event["Type"] not in _WELL:
            return str(event.get("DisplayMessage") or event.get("Message") or event["Type"])
    return ""


def troubles(allocs: Iterable[Row]) -> list[str]:
    """Return one line for each failing task in these allocations or stubs, with the reason."""
    found: list[str] = []
    for alloc in allocs:
        if alloc.get("ClientStatus") == "complete":
            continue  # stopped intentionally or completed
        for task, state in sorted((alloc.get("TaskStates") or {}).items()):
            if why := reason(state):
                name = short(alloc["ID"])
                if why.startswith("Exit Code"):
                    why += f" (to see its logs, run: nomadpy alloc logs -stderr {name} {task})"
                found.append(f'Task "{task}" of allocation "{name}" failed: {why}')
    return found
